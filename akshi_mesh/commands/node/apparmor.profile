# Lets an Akshi node, and no other Python program, use the namespaces of its jail.
# Save it as /etc/apparmor.d/akshi-node, then: apparmor_parser -r /etc/apparmor.d/akshi-node
abi <abi/4.0>,
include <tunables/global>

profile akshi-node "FOLDER/akshi{,-node}" flags=(unconfined) {
  userns,

  include if exists <local/akshi-node>
}
