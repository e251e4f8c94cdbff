------------------------------ MODULE Erasures ------------------------------
(* What one node does with erasures: ../erasures.md, sections 2 to 4.       *)
(* Ann has written a batch. She and Mallory, another writer, each sign its  *)
(* erasures in order. A relay delivers any of this at any time, and may     *)
(* replace entries with hashes. Everything happens within one day.          *)
EXTENDS Naturals, FiniteSets
CONSTANTS Size, DailyMax, Signers, Local, Blockable

Entries == 1..Size
VARIABLES held,      \* of each entry: "none", "text" or "hash"
          records,   \* the size of each signer's erasure log here
          owned,     \* the entries that the owner has erased here
          spent,     \* the entries that records have deleted without the owner
          blocked,   \* whether Ann is blocked
          wanted,    \* the hashes whose entries the node asks for
          confirmed  \* the number of records that it confirms to Ann
vars == <<held, records, owned, spent, blocked, wanted, confirmed>>
Init == /\ held = [e \in Entries |-> "none"] /\ records = [s \in Signers |-> 0]
        /\ owned = {} /\ spent = 0 /\ blocked = FALSE /\ wanted = {} /\ confirmed = 0

Named == 1..records["ann"]
Obeyed == owned \cup (IF blocked THEN {} ELSE Named)
Derive == /\ wanted' = {e \in Entries : held'[e] = "hash"} \ (owned' \cup Named')
          /\ confirmed' = Cardinality({e \in Named' : \A d \in 1..e : held'[d] # "text"})
Delete(set) == held' = [e \in Entries |-> IF e \in set /\ held[e] = "text" THEN "hash" ELSE held[e]]

Arrive(hashed) ==
  /\ held' = [e \in Entries |-> IF held[e] # "none" /\ e \notin wanted THEN held[e]
                                ELSE IF e \in hashed \cup Obeyed THEN "hash" ELSE "text"]
  /\ UNCHANGED <<records, owned, spent, blocked>> /\ Derive
Receive(signer) ==
  LET e == records[signer] + 1
      deletes == signer = "ann" /\ ~blocked /\ held[e] = "text" /\ spent < DailyMax
  IN /\ e \in Entries /\ records' = [records EXCEPT ![signer] = e]
     /\ Delete(IF deletes THEN {e} ELSE {}) /\ spent' = IF deletes THEN spent + 1 ELSE spent
     /\ UNCHANGED <<owned, blocked>> /\ Derive
Erase(e) == /\ held[e] # "none" /\ owned' = owned \cup {e} /\ Delete({e})
            /\ UNCHANGED <<records, spent, blocked>> /\ Derive
Release == Delete(Obeyed) /\ UNCHANGED <<records, owned, spent, blocked>> /\ Derive
Block == Blockable /\ blocked' = TRUE /\ UNCHANGED <<held, records, owned, spent>> /\ Derive

Next ==
  \/ \E hashed \in SUBSET Entries : Arrive(hashed)
  \/ \E signer \in Signers : Receive(signer)
  \/ \E e \in Local : Erase(e)
  \/ Release
  \/ Block
Spec == Init /\ [][Next]_vars

OnlyAuthorOrOwner == [][\A e \in Entries : held[e] = "text" /\ held'[e] # "text" => e \in Obeyed']_vars
NoSilentCensorship == \A e \in Entries : held[e] = "hash" => e \in wanted \cup owned \cup Named
ErasedForGood == [][\A e \in Obeyed : held[e] # "text" => held'[e] # "text"]_vars
WithinDailyLimit == spent <= DailyMax
ConfirmedIsGone == \A e \in 1..confirmed : held[e] # "text"
=============================================================================
