-------------------------------- MODULE Ends --------------------------------
(* One task asks a model that costs money, and one sends a POST, while      *)
(* their node ends and starts again: ../../reference/node.md, section       *)
(* "Restarts". `Drain` is `restart` or SIGTERM. The node is cut off at most `Cuts` *)
(* times: by a crash, or because the time of a drain is over.               *)
EXTENDS Naturals
CONSTANTS Cuts

Tasks == {"prompt", "post"}
VARIABLES task,    \* "ready" to call, "queued" by a drain, "open", and its end: "answered" or "unknown"
          sent,    \* how often its call has left the node
          booked,  \* the payments for the prompt
          node,    \* "up", "draining" or "down"
          cuts
vars == <<task, sent, booked, node, cuts>>
Init == /\ task = [t \in Tasks |-> "ready"] /\ sent = [t \in Tasks |-> 0]
        /\ booked = 0 /\ node = "up" /\ cuts = 0

Set(f, t, value) == [f EXCEPT ![t] = value]
Interrupted(tasks) == [t \in Tasks |-> IF tasks[t] \in {"queued", "open"} THEN "ready" ELSE tasks[t]]
(* A drain is over as soon as no call is open. *)
Go(tasks, state) == IF state = "draining" /\ \A t \in Tasks : tasks[t] # "open"
                    THEN task' = Interrupted(tasks) /\ node' = "down"
                    ELSE task' = tasks /\ node' = state

Call(t) ==
  /\ node # "down" /\ task[t] = "ready" /\ UNCHANGED <<node, cuts>>
  /\ IF node = "draining" THEN task' = Set(task, t, "queued") /\ UNCHANGED <<sent, booked>>
     ELSE IF sent[t] > 0 /\ t = "post" THEN task' = Set(task, t, "unknown") /\ UNCHANGED <<sent, booked>>
     ELSE /\ task' = Set(task, t, "open") /\ sent' = Set(sent, t, sent[t] + 1)
          /\ booked' = IF t = "prompt" THEN booked + 1 ELSE booked
Arrive(t) == task[t] = "open" /\ Go(Set(task, t, "answered"), node) /\ UNCHANGED <<sent, booked, cuts>>
Drain == node = "up" /\ Go(task, "draining") /\ UNCHANGED <<sent, booked, cuts>>
CutOff(how) == /\ node # "down" /\ (how = "late" => node = "draining") /\ cuts < Cuts /\ cuts' = cuts + 1
               /\ Go(Interrupted(task), "down") /\ UNCHANGED <<sent, booked>>
StartNode == node = "down" /\ node' = "up" /\ UNCHANGED <<task, sent, booked, cuts>>

Next ==
  \/ \E t \in Tasks : Call(t)
  \/ \E t \in Tasks : Arrive(t)
  \/ \E how \in {"late", "crash"} : CutOff(how)
  \/ Drain
  \/ StartNode
Spec == Init /\ [][Next]_vars

OrderLosesNothing == cuts = 0 => \A t \in Tasks : task[t] # "unknown" /\ sent[t] <= 1
NothingBeginsInADrain == [][sent' # sent => node = "up"]_vars
PostAtMostOnce == sent["post"] <= 1
PromptIsNeverLost == task["prompt"] # "unknown"
EachPromptIsBooked == booked = sent["prompt"]
=============================================================================
