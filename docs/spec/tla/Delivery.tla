------------------------------ MODULE Delivery ------------------------------
(* One task of Ann for an agent of Bob: ../tasks.md, "The sender", "The     *)
(* receiver" and "Questions". Either node may crash at any moment. Each     *)
(* envelope that was ever sent may arrive at any moment, any number of      *)
(* times, and its receipt may be lost. Only what a node still offers is     *)
(* certain to arrive some day.                                              *)
(*                                                                          *)
(* By mail (../mail.md), a receipt is a letter like any other, so no step   *)
(* needs both nodes: they may never be online together. Ann may sleep past  *)
(* any expiry, since only `Look` lets her end a task.                       *)
EXTENDS Naturals
CONSTANTS End, Questions, Ways

VARIABLES time,     \* 0; 1: the task has expired; 2: its grace is over, too
          ann,      \* phase: of SENDER_TRANSITIONS; the result; her copy of the question; cancel
          bob,      \* state: "none", "running" or how it ended; his copy of the question; stop
          offered,  \* the envelopes that the outboxes send again
          sent,     \* all that were ever sent
          done,     \* how often the agent has completed the task, and so committed its effects
          mail      \* used: there is no link; the posted receipts; purged: Bob has deleted the task
vars == <<time, ann, bob, offered, sent, done, mail>>
Nothing == [state |-> "none", question |-> "none", stop |-> FALSE]
Init == /\ time = 0 /\ offered = {"task"} /\ sent = {"task"} /\ done = 0 /\ bob = Nothing
        /\ ann = [phase |-> "queued", result |-> "none", question |-> "none", cancel |-> FALSE]
        /\ \E way \in Ways : mail = [used |-> way = "mail", receipts |-> {}, purged |-> FALSE]

Anns == {"task", "cancel", "reply"}
Open == ann.phase \in {"queued", "acknowledged"}
Running == bob.state = "running"
Ended(state) == [Nothing EXCEPT !.state = state]
If(claim, set) == IF claim THEN set ELSE {}
(* A receipt names one envelope. Only the task is offered again in the same one. *)
Post(a, b, kinds, receipts) ==
  /\ ann' = a /\ bob' = b /\ offered' = kinds /\ sent' = sent \cup kinds
  /\ mail' = IF ~mail.used THEN mail
             ELSE [mail EXCEPT !.receipts = receipts \cap (kinds \cup If(a.phase = "acknowledged", {"task"})),
                               !.purged = @ \/ (bob.state # "none" /\ b.state = "none")]
Commit(a, b, kinds) == Post(a, b, kinds, mail.receipts)

(* A RESULT names how the task ended, so there is one kind of envelope for each end. *)
Results == {"completed", "canceled", "expired"}

(* Over a link, the receipt comes back at once or never. *)
Arrive(kind, receipt) ==
  LET rest == offered \ If(receipt, {kind})
      replies == kind = "question" /\ Open /\ ann.question = "replied"
      Take(a, b, kinds) == Post(a, b, kinds, (mail.receipts \cup {kind}) \ If(replies, {"reply"}))
  IN
  /\ kind \in sent /\ (receipt => kind \in offered /\ ~mail.used) /\ UNCHANGED <<time, done>>
  /\ CASE kind = "task" /\ time > 0 /\ (~mail.used \/ bob.state = "none") ->
            IF mail.used /\ ~mail.purged THEN Commit(ann, Ended("expired"), offered \cup {"expired"})
            ELSE Commit(ann, bob, offered)
       [] kind = "task" /\ (time = 0 \/ (mail.used /\ bob.state # "none")) ->
            Take(IF receipt THEN [ann EXCEPT !.phase = "acknowledged"] ELSE ann,
                 IF bob.state = "none" THEN [bob EXCEPT !.state = "running"] ELSE bob,
                 rest \cup If(bob.question = "open", {"question"}) \cup ({bob.state} \cap Results))
       [] kind = "cancel" -> Take(ann, [bob EXCEPT !.stop = Running], rest)
       [] kind = "question" ->
            Take(IF Open /\ ann.question = "none" THEN [ann EXCEPT !.question = "open"] ELSE ann,
                 bob, rest \cup If(replies, {"reply"}))
       [] kind = "reply" ->
            IF bob.question # "open" THEN Take(ann, bob, rest)
            ELSE Take(ann, [bob EXCEPT !.question = "replied"], rest \ {"question"})
       [] kind \in Results ->
            IF ann.phase = "answered" THEN Take(ann, bob, rest)
            ELSE Take([ann EXCEPT !.phase = "answered", !.result = kind], bob, rest \ Anns)

(* A posted receipt arrives, however late, and perhaps again. *)
Receipt(kind) ==
  /\ kind \in mail.receipts /\ UNCHANGED <<time, done>>
  /\ Commit(IF kind = "task" THEN [ann EXCEPT !.phase = "acknowledged"] ELSE ann, bob, offered \ {kind})

(* A letter of Bob has another epoch than the one before: he has restarted, or it is an old one. *)
Epoch == /\ mail.used /\ UNCHANGED <<time, done>>
         /\ Commit(ann, bob, offered \cup If(ann.phase = "acknowledged", {"task"}))

(* Ann's owner. *)
Cancel == /\ Open /\ ~ann.cancel /\ UNCHANGED <<time, done>>
          /\ IF ann.phase = "queued"
             THEN Commit([ann EXCEPT !.cancel = TRUE, !.phase = "expired"], bob, (offered \ Anns) \cup {"cancel"})
             ELSE Commit([ann EXCEPT !.cancel = TRUE], bob, offered \cup {"cancel"})
Reply == /\ Open /\ ann.question = "open" /\ UNCHANGED <<time, done>>
         /\ Commit([ann EXCEPT !.question = "replied"], bob, offered \cup {"reply"})

(* Bob's agent. After a crash it asks again, and that is the same question. *)
Ask == /\ Questions /\ Running /\ UNCHANGED <<time, done>>
       /\ IF bob.question # "none" THEN Commit(ann, bob, offered)
          ELSE Commit(ann, [bob EXCEPT !.question = "open"], offered \cup {"question"})
Finish(how) == /\ Running /\ IF how = "completed" THEN bob.question # "open" ELSE bob.stop
               /\ done' = (IF how = "completed" THEN done + 1 ELSE done) /\ UNCHANGED time
               /\ Commit(ann, Ended(how), (offered \ {"question"}) \cup {how})

(* What a node deletes when it looks at the clock. *)
Swept(b, kinds, now) == IF now > 0 /\ b.state \in Results \ kinds THEN Nothing ELSE b
Overdue(kinds, now) == If(now = 2, kinds \ ({"task"} \cup Results))
Late(now) == (ann.phase = "queued" /\ now > 0) \/ (ann.phase = "acknowledged" /\ now = 2)
GivenUp == [ann EXCEPT !.phase = IF ann.phase = "acknowledged" THEN "unanswered"
                                 ELSE IF mail.used THEN "unknown" ELSE "expired"]
Tick == LET late == ~mail.used /\ Late(time')
        IN /\ time < End /\ time' = time + 1 /\ UNCHANGED done
           /\ Commit(IF late THEN GivenUp ELSE ann, Swept(bob, offered, time'),
                     (offered \ If(late, Anns)) \ Overdue(offered, time'))
(* Ann has found her mailbox empty, or cannot reach it. *)
Look == mail.used /\ Late(time) /\ UNCHANGED <<time, done>> /\ Commit(GivenUp, bob, offered \ Anns)

(* After a crash of either node, Ann offers an acknowledged task over the next link. Bob starts it anew. *)
(* The machine reboots, which is the worst case: its boot clock no longer keeps a finished task.       *)
Crash(node) ==
  LET again == offered \cup If(~mail.used /\ ann.phase = "acknowledged", {"task"})
      how == IF bob.stop THEN "canceled" ELSE "expired"
  IN /\ UNCHANGED <<time, done>>
     /\ IF node = "ann" THEN Commit(ann, bob, again \ Overdue(again \cap Anns, time))
        ELSE IF Running /\ (bob.stop \/ time > 0) THEN Commit(ann, Ended(how), (again \ {"question"}) \cup {how})
        ELSE Commit(ann, Swept(bob, offered, time), again)

Kinds == Anns \cup {"question"} \cup Results
Next ==
  \/ \E kind \in Kinds, receipt \in BOOLEAN : Arrive(kind, receipt)
  \/ \E how \in {"completed", "canceled"} : Finish(how)
  \/ \E node \in {"ann", "bob"} : Crash(node)
  \/ \E kind \in Kinds : Receipt(kind)
  \/ Epoch
  \/ Look
  \/ Cancel
  \/ Reply
  \/ Ask
  \/ Tick
Spec == /\ Init /\ [][Next]_vars /\ WF_vars(Reply) /\ WF_vars(Finish("completed") \/ Finish("canceled"))
        /\ \A kind \in Kinds : WF_vars(kind \in offered /\ Arrive(kind, ~mail.used))
        /\ WF_vars(Look)

AtMostOnce == done <= 1
ResultIsTrue == ann.result # "none" => (ann.result = "completed" <=> done > 0)
(* Time need not pass for this: while it stands still, the task ends by its result or a cancel. *)
Ends == <>(~Open)
NoFalseExpiry == mail.used /\ ann.phase = "expired" /\ ~ann.cancel => done = 0
(* Whatever Ann has assumed meanwhile, and although no receipt may ever arrive. *)
TruthArrives == bob.state \in Results ~> ann.phase = "answered"
=============================================================================
