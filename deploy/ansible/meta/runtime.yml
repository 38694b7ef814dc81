# The supported Ansible versions, and the group `group/baton.cluster.all` for module_defaults.
requires_ansible: ">=2.19.0"
action_groups:
  all: [drain, vm]
