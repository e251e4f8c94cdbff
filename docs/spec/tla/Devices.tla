------------------------------ MODULE Devices ------------------------------
(* Membership in a device group: ../devices.md, section 3. The laptop is    *)
(* stolen, and its thief admits the key "extra" under any roster. The owner *)
(* removes devices on either node, whatever that node has heard so far.     *)
EXTENDS Naturals, Sequences
CONSTANT RemovalsMax

Nodes == {"server", "desktop"}
Removable == {"laptop", "spare"}
Ids == 1..(RemovalsMax + 1)

VARIABLES rosters,     \* every roster that was signed; its index is its ID
          current,     \* by node: the IDs of its current rosters
          admissions,  \* by node: the rosters under which it holds an admission of "extra"
          members,     \* by node
          heard        \* by node: the keys that any roster which reached it has removed
vars == <<rosters, current, admissions, members, heard>>

Init == /\ rosters = <<[devices |-> Nodes \cup Removable, removed |-> {}, earlier |-> {}]>>
        /\ current = [n \in Nodes |-> {1}]
        /\ admissions = [n \in Nodes |-> {}]
        /\ members = [n \in Nodes |-> Nodes \cup Removable]
        /\ heard = [n \in Nodes |-> {}]

(* What a node keeps of the rosters `ids` and the admissions `offered`. *)
View(all, ids, offered) ==
  LET heads == {i \in ids : \A j \in ids : i \notin all[j].earlier}
      listed == {k \in Nodes \cup Removable \cup {"extra"} : \A i \in heads : k \in all[i].devices}
      valid == {i \in offered \cap heads : "laptop" \in listed}
  IN [current |-> heads, admissions |-> valid,
      members |-> IF valid = {} THEN listed ELSE listed \cup {"extra"}]

Merged(n, all, ids, offered) == View(all, current[n] \cup ids, admissions[n] \cup offered)

Receive(n, all, ids, offered) ==
  LET view == Merged(n, all, ids, offered)
  IN /\ rosters' = all
     /\ current' = [current EXCEPT ![n] = view.current]
     /\ admissions' = [admissions EXCEPT ![n] = view.admissions]
     /\ members' = [members EXCEPT ![n] = view.members]
     /\ heard' = [heard EXCEPT ![n] = @ \cup UNION {all[i].removed : i \in ids}]

Remove(n, key) ==
  LET suspects == IF key = "laptop" THEN {"extra"} ELSE {}
      roster == [devices |-> (members[n] \ {key}) \ suspects,
                 removed |-> {key} \cup UNION {rosters[i].removed : i \in current[n]},
                 earlier |-> current[n] \cup UNION {rosters[i].earlier : i \in current[n]}]
  IN /\ Len(rosters) <= RemovalsMax /\ key \in members[n]
     /\ \A i \in DOMAIN rosters : rosters[i] # roster     \* an identical roster is a replay
     /\ Receive(n, Append(rosters, roster), {Len(rosters) + 1}, {})

Admit(n, i) == i \in DOMAIN rosters /\ Receive(n, rosters, {}, {i})
Replay(n, i) == i \in DOMAIN rosters /\ Receive(n, rosters, {i}, {})
Gossip(from, to) == from # to /\ Receive(to, rosters, current[from], admissions[from])

Next ==
  \/ \E n \in Nodes, key \in Removable : Remove(n, key)
  \/ \E n \in Nodes, i \in Ids : Admit(n, i)
  \/ \E n \in Nodes, i \in Ids : Replay(n, i)
  \/ \E from \in Nodes, to \in Nodes : Gossip(from, to)
Spec == Init /\ [][Next]_vars

RemovedNeverReturns == \A n \in Nodes : members[n] \cap heard[n] = {}
ThiefIsOut == \A n \in Nodes : "laptop" \in heard[n] => "extra" \notin members[n]
NoLockout == \A n \in Nodes : (Nodes \cup Removable) \ heard[n] \subseteq members[n]
IsQuiet == \A from, to \in Nodes :
  LET view == Merged(to, rosters, current[from], admissions[from])
  IN view.current = current[to] /\ view.admissions = admissions[to]
Converges == IsQuiet => members["server"] = members["desktop"]
=============================================================================
