------------------------------- MODULE Steps -------------------------------
(* Steps and the retry mark: ../runner.md#steps and ../services.md#replay.  *)
(* One task runs its steps in any order, also at once. Each may send one    *)
(* statement on its own connection, and the server may commit whatever was  *)
(* sent. The node can crash between any two actions. The task can also be   *)
(* cancelled (../cleanup.md), pause on an error (../tasks.md#pauses) and    *)
(* outlive its signed expiry (../tasks.md#lifetime).                        *)
EXTENDS Naturals, FiniteSets
CONSTANTS Steps, Faults, Endings,
          Cleanups,  \* the steps that are in a `finally` block
          Width      \* how many steps can be open at once

VARIABLES step,    \* in this attempt: "new", "open", "spoiled" (open during a cut), "ended",
                   \* "invalid" (it left a transaction open), or "refused" (it raised Cancelled)
          sql,     \* of each step in this attempt: "none", "sent", "open", "idle" or "cut"
          sent,    \* how often each step's statement has gone to the server
          log,     \* stored, for each step: "none", "begun", "outcome" or "refused"
          mark,    \* stored: the retry mark
          doubt,   \* stored, the reasons to doubt a failure: a statement may be "unsettled",
                   \* a step with SQL has "finished", or the "cleanup" is due
          error,   \* stored, what has paused the task: "none", its "own" bug, or the "node"
          life,    \* "signed", and after the signed expiry "overdue", "extended" or "over"
          task     \* "queued", "running", "down", "paused", or the result: "completed",
                   \* "unknown", the agent's own "failed" or "rejected", the node's plain failure
                   \* "aborted", or "cancelled", which includes an expiry after a cleanup
vars == <<step, sql, sent, log, mark, doubt, error, life, task>>
All(value) == [s \in Steps |-> value]
Init == /\ step = All("new") /\ sql = All("none") /\ sent = All(0) /\ log = All("none")
        /\ mark = FALSE /\ doubt = {} /\ error = "none" /\ life = "signed"
        /\ task = IF "age" \in Faults THEN "queued" ELSE "running"

Running == task = "running"
Paused == task = "paused"
Due == "cleanup" \in doubt
Raised == \E s \in Steps : step[s] = "refused"
Open == {s \in Steps : step[s] \in {"open", "spoiled"}}
Busy == {s \in Steps : sql[s] \in {"sent", "open"}}
HasSent == \E s \in Steps : sql[s] # "none"
HasCut == \E s \in Steps : sql[s] = "cut"
Spoiled == [s \in Steps |-> IF s \in Open THEN "spoiled" ELSE step[s]]
(* A step's begin or refusal only lasts from the next mark or outcome on.   *)
Flushed == [s \in Steps |-> CASE step[s] = "new" \/ log[s] # "none" -> log[s]
                              [] step[s] = "refused" -> "refused" [] OTHER -> "begun"]

(* A resumed task keeps its error until its first new call.                 *)
NewCall == Running /\ error' = "none" /\ UNCHANGED <<sent, life, task>>
BeginStep(s) ==
  /\ NewCall /\ step[s] = "new" /\ Cardinality(Open) < Width
  /\ step' = [step EXCEPT ![s] = IF Due /\ s \notin Cleanups THEN "refused" ELSE "open"]
  /\ UNCHANGED <<sql, log, mark, doubt>>
Mark == /\ NewCall /\ ~mark /\ \E s \in Open : sql[s] = "none"
        /\ mark' = TRUE /\ doubt' = doubt \cup {"unsettled"} /\ log' = Flushed
        /\ UNCHANGED <<step, sql>>
Send(s) == /\ Running /\ s \in Open /\ sql[s] = "none" /\ mark
           /\ sql' = [sql EXCEPT ![s] = "sent"] /\ sent' = [sent EXCEPT ![s] = @ + 1]
           /\ UNCHANGED <<step, log, mark, doubt, error, life, task>>
Answer(s, status) == /\ Running /\ sql[s] = "sent" /\ sql' = [sql EXCEPT ![s] = status]
                     /\ UNCHANGED <<step, sent, log, mark, doubt, error, life, task>>
Cut(s) == /\ Running /\ "cut" \in Faults /\ sql[s] = "sent"
          /\ sql' = [sql EXCEPT ![s] = "cut"] /\ step' = Spoiled
          /\ UNCHANGED <<sent, log, mark, doubt, error, life, task>>

(* The last open step closes the connections that are still busy.           *)
Abort(s) ==
  /\ sql' = [t \in Steps |-> CASE sql[t] = "sent" -> "cut" [] sql[t] = "open" -> "idle"
                               [] OTHER -> sql[t]]
  /\ step' = IF step[s] = "spoiled" \/ \E t \in Steps : sql[t] = "sent"
             THEN Spoiled ELSE [step EXCEPT ![s] = "invalid"]
  /\ UNCHANGED <<log, mark, doubt>>
(* One transaction stores the outcome and removes the mark.                 *)
Record(s) ==
  LET removes == Open = {s} /\ ~HasCut /\ \A t \in Steps : step[t] # "invalid"
  IN /\ step' = [step EXCEPT ![s] = "ended"] /\ log' = [Flushed EXCEPT ![s] = "outcome"]
     /\ mark' = (mark /\ ~removes) /\ UNCHANGED sql
     /\ doubt' = CASE ~HasSent -> doubt
                   [] HasSent /\ removes -> (doubt \ {"unsettled"}) \cup {"finished"}
                   [] OTHER -> doubt \cup {"unsettled", "finished"}
End(s) == /\ NewCall /\ s \in Open
          /\ IF Open = {s} /\ Busy # {} THEN Abort(s)
             ELSE IF step[s] = "spoiled" THEN UNCHANGED <<step, sql, log, mark, doubt>>
             ELSE Record(s)

Result(result) == /\ task' = result /\ log' = All("none") /\ mark' = FALSE /\ doubt' = {}
                  /\ error' = "none" /\ UNCHANGED <<step, sql, sent>>
Doubted(result) == Result(IF doubt # {} THEN "unknown" ELSE result)
LoseAttempt == step' = All("new") /\ sql' = All("none") /\ UNCHANGED <<sent, mark>>

(* With the ending "bug", the task has waited long enough to be paused.     *)
MayPause == "bug" \in Endings /\ ~mark
Pause(why) == /\ task' = "paused" /\ error' = why /\ LoseAttempt
              /\ doubt' = doubt \ {"unsettled"} /\ log' = log
Stopped(why) == IF MayPause /\ "unsettled" \notin doubt THEN Pause(why) ELSE Doubted("aborted")
IsBlind == HasCut \/ (Open # {} /\ HasSent)
OwnFailure(how) == Result(IF IsBlind \/ Raised THEN "unknown" ELSE how)
(* Once Cancelled was raised, the agent returns only after its `finally`.   *)
CleanedUp == /\ \A s \in Cleanups : step[s] \notin {"new", "open"}
             /\ Result(IF "unsettled" \in doubt THEN "unknown" ELSE "cancelled")
Finish(how) ==
  /\ Running /\ UNCHANGED life
  /\ CASE how = "completed" -> IF Raised THEN CleanedUp ELSE Result(how)
       [] how = "exit" -> Doubted("aborted")
       [] how = "timeout" -> Stopped("node")
       [] how = "bug" -> IF MayPause /\ ~IsBlind THEN Pause("own") ELSE OwnFailure("failed")
       [] OTHER -> OwnFailure(how)

Crash == /\ Running /\ "crash" \in Faults /\ task' = "down" /\ LoseAttempt
         /\ UNCHANGED <<log, doubt, error, life>>
Reboot == Paused /\ "crash" \in Faults /\ UNCHANGED vars
(* The agent repeats its stored steps, or it rejects the task before them.  *)
Rerun(repeats) ==
  IF mark THEN Result("unknown")
  ELSE IF ~repeats THEN IF log = All("none") THEN Result("rejected")
                        ELSE Stopped(IF error = "none" THEN "node" ELSE error)
  ELSE /\ step' = [s \in Steps |-> CASE log[s] = "outcome" -> "ended" [] log[s] = "begun" -> "open"
                                     [] log[s] = "refused" -> "refused" [] OTHER -> "new"]
       /\ task' = "running" /\ UNCHANGED <<sql, sent, log, mark, doubt, error>>
(* After its signed expiry, a task runs only if its log shows that it began. *)
RunInTime(repeats) ==
  IF life = "overdue" /\ log = All("none") THEN Result("aborted") /\ UNCHANGED life
  ELSE Rerun(repeats) /\ life' = IF life = "overdue" THEN "extended" ELSE life
Dispatch == task = "queued" /\ RunInTime(TRUE)
Replay(repeats) == task = "down" /\ RunInTime(repeats)
Resume(repeats) == Paused /\ RunInTime(repeats)

(* A task has something to undo as soon as it has a doubt.                  *)
BeginCleanup == /\ doubt' = doubt \cup {"cleanup"} /\ task' = task
                /\ UNCHANGED <<step, sql, sent, log, mark, error>>
MayCancel(how) == how \in Faults /\ task \in {"queued", "running", "paused"} /\ UNCHANGED life
CancelTask == /\ MayCancel("cancel") /\ ~Due
              /\ IF doubt = {} THEN Result("cancelled") ELSE BeginCleanup
CancelNow == MayCancel("now") /\ Doubted("cancelled")

PassSignedExpiry ==
  /\ "age" \in Faults /\ life = "signed" /\ ~Due
  /\ task \in {"queued", "down", "running", "paused"}
  /\ life' = IF Running \/ Paused THEN "extended" ELSE "overdue"
  /\ UNCHANGED <<step, sql, sent, log, mark, doubt, error, task>>
(* Day 30 has come, or the end of the seven days that a cleanup has.        *)
Expire ==
  /\ "age" \in Faults /\ (Running \/ Paused) /\ (life = "extended" \/ Due)
  /\ IF Running /\ ~Due /\ doubt # {} THEN BeginCleanup /\ UNCHANGED life
     ELSE /\ life' = "over"
          /\ IF Paused /\ ~Due /\ error = "own" THEN Result("failed") ELSE Doubted("aborted")

Next ==
  \/ \E s \in Steps : BeginStep(s)
  \/ Mark
  \/ \E s \in Steps : Send(s)
  \/ \E s \in Steps, status \in {"idle"} \cup (Faults \cap {"open"}) : Answer(s, status)
  \/ \E s \in Steps : Cut(s)
  \/ \E s \in Steps : End(s)
  \/ \E how \in Endings : Finish(how)
  \/ Crash
  \/ Reboot
  \/ Dispatch
  \/ \E repeats \in BOOLEAN : Replay(repeats)
  \/ \E repeats \in BOOLEAN : Resume(repeats)
  \/ CancelTask
  \/ CancelNow
  \/ PassSignedExpiry
  \/ Expire
Spec == Init /\ [][Next]_vars

Written == {s \in Steps : sent[s] > 0}
IsKnown(s) == step[s] \in {"ended", "invalid"} /\ sql[s] \notin {"sent", "cut"}
AtMostOnce == \A s \in Steps : sent[s] <= 1
FinishedStaysFinished == \A s \in Open : log[s] # "outcome"
MarkedOrRecorded == task \in {"running", "down"} => \A s \in Written : mark \/ log[s] = "outcome"
NoSilentAbort == task = "aborted" => Written = {}
(* A paused task that expires reports the error of an attempt before.       *)
NoBlindRefusal == task \in {"failed", "rejected"} /\ life # "over" => \A s \in Written : IsKnown(s)
OnlyCleanupsBegin == [][Due => \A s \in (Open' \ Open) \ Cleanups : log[s] = "begun"]_vars
CancelledOnlyIfClean ==
  task = "cancelled" /\ Written # {} => \A s \in Written \cup Cleanups : IsKnown(s)
PausedIsSettled == Paused => ~mark /\ \A s \in Written : log[s] = "outcome"
PausedSendsNothing ==
  [][Paused => sent' = sent /\ (task' = "running" => Resume(TRUE))]_vars
NoLateBegin == [][task = "queued" /\ task' = "running" => life = "signed"]_vars
=============================================================================
