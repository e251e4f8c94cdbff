------------------------------- MODULE Steps -------------------------------
(* Steps and the retry mark: ../runner.md#steps and ../services.md#replay.  *)
(* One task runs its steps in any order, also at once. Each may send one    *)
(* statement on its own connection, and the server may commit whatever was  *)
(* sent. The node can crash between any two actions.                        *)
EXTENDS Naturals
CONSTANTS Steps, Faults, Endings

VARIABLES step,    \* in this attempt: "new", "open", "spoiled" (open during a cut),
                   \* "ended", or "invalid" (it left a transaction open)
          sql,     \* of each step in this attempt: "none", "sent", "open", "idle" or "cut"
          sent,    \* how often each step's statement has gone to the server
          log,     \* stored, for each step: "none", "begun" or "outcome"
          mark,    \* stored: the retry mark
          doubt,   \* stored: a failure is in doubt
          task     \* "running", "down", or the result: "completed", "unknown", the agent's
                   \* own "failed" or "rejected", or the node's plain failure "aborted"
vars == <<step, sql, sent, log, mark, doubt, task>>
All(value) == [s \in Steps |-> value]
Init == /\ step = All("new") /\ sql = All("none") /\ sent = All(0) /\ log = All("none")
        /\ mark = FALSE /\ doubt = FALSE /\ task = "running"

Running == task = "running"
Open == {s \in Steps : step[s] \in {"open", "spoiled"}}
Busy == {s \in Steps : sql[s] \in {"sent", "open"}}
HasSent == \E s \in Steps : sql[s] # "none"
HasCut == \E s \in Steps : sql[s] = "cut"
Spoiled == [s \in Steps |-> IF s \in Open THEN "spoiled" ELSE step[s]]
(* A step's begin is only buffered, until the task's next transaction.      *)
Flushed == [s \in Steps |-> IF step[s] # "new" /\ log[s] = "none" THEN "begun" ELSE log[s]]

BeginStep(s) == /\ Running /\ step[s] = "new" /\ step' = [step EXCEPT ![s] = "open"]
                /\ UNCHANGED <<sql, sent, log, mark, doubt, task>>
Mark == /\ Running /\ ~mark /\ \E s \in Open : sql[s] = "none"
        /\ mark' = TRUE /\ doubt' = TRUE /\ log' = Flushed
        /\ UNCHANGED <<step, sql, sent, task>>
Send(s) == /\ Running /\ s \in Open /\ sql[s] = "none" /\ mark
           /\ sql' = [sql EXCEPT ![s] = "sent"] /\ sent' = [sent EXCEPT ![s] = @ + 1]
           /\ UNCHANGED <<step, log, mark, doubt, task>>
Answer(s, status) == /\ Running /\ sql[s] = "sent" /\ sql' = [sql EXCEPT ![s] = status]
                     /\ UNCHANGED <<step, sent, log, mark, doubt, task>>
Cut(s) == /\ Running /\ "cut" \in Faults /\ sql[s] = "sent"
          /\ sql' = [sql EXCEPT ![s] = "cut"] /\ step' = Spoiled
          /\ UNCHANGED <<sent, log, mark, doubt, task>>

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
     /\ mark' = (mark /\ ~removes) /\ doubt' = (doubt \/ HasSent) /\ UNCHANGED sql
End(s) == /\ Running /\ s \in Open /\ UNCHANGED <<sent, task>>
          /\ IF Open = {s} /\ Busy # {} THEN Abort(s)
             ELSE IF step[s] = "spoiled" THEN UNCHANGED <<step, sql, log, mark, doubt>>
             ELSE Record(s)

Result(result) == /\ task' = result /\ log' = All("none") /\ mark' = FALSE /\ doubt' = FALSE
                  /\ UNCHANGED <<step, sql, sent>>
Aborted == Result(IF doubt THEN "unknown" ELSE "aborted")
Finish(how) ==
  /\ Running
  /\ CASE how = "completed" -> Result(how)
       [] how \in {"exit", "timeout"} -> Aborted
       [] OTHER -> Result(IF HasCut \/ (Open # {} /\ HasSent) THEN "unknown" ELSE how)

Crash == /\ Running /\ "crash" \in Faults /\ task' = "down"
         /\ step' = All("new") /\ sql' = All("none") /\ UNCHANGED <<sent, log, mark, doubt>>
(* The agent repeats its stored steps, or it rejects the task before them.  *)
Replay(repeats) ==
  /\ task = "down"
  /\ IF mark THEN Result("unknown")
     ELSE IF ~repeats THEN IF log = All("none") THEN Result("rejected") ELSE Aborted
     ELSE /\ step' = [s \in Steps |-> CASE log[s] = "outcome" -> "ended"
                                        [] log[s] = "begun" -> "open" [] OTHER -> "new"]
          /\ task' = "running" /\ UNCHANGED <<sql, sent, log, mark, doubt>>

Next ==
  \/ \E s \in Steps : BeginStep(s)
  \/ Mark
  \/ \E s \in Steps : Send(s)
  \/ \E s \in Steps, status \in {"idle"} \cup (Faults \cap {"open"}) : Answer(s, status)
  \/ \E s \in Steps : Cut(s)
  \/ \E s \in Steps : End(s)
  \/ \E how \in Endings : Finish(how)
  \/ Crash
  \/ \E repeats \in BOOLEAN : Replay(repeats)
Spec == Init /\ [][Next]_vars

Written == {s \in Steps : sent[s] > 0}
AtMostOnce == \A s \in Steps : sent[s] <= 1
MarkedOrRecorded == task \in {"running", "down"} => \A s \in Written : mark \/ log[s] = "outcome"
NoSilentAbort == task = "aborted" => Written = {}
NoBlindRefusal == task \in {"failed", "rejected"} =>
  \A s \in Written : step[s] \in {"ended", "invalid"} /\ sql[s] \notin {"sent", "cut"}
=============================================================================
