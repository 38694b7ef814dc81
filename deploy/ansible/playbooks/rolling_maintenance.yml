# Updates and reboots the nodes of a cluster, one at a time, while its VMs keep running.
#
#   ansible-playbook -i prod.baton.yml baton.cluster.rolling_maintenance
#
# The modules read BATON_URLS, BATON_TOKEN and BATON_CA_PATH. List several nodes in BATON_URLS, because each one reboots.
# To run other tasks on each drained node, give the absolute path of a task file in the variable `maintenance_tasks`.
- name: Maintain the nodes in turn
  hosts: baton_nodes
  gather_facts: false
  serial: 1
  # After a failure, draining another node could cost the cluster its quorum or its spare capacity.
  any_errors_fatal: true
  tasks:
    - name: Drain the node
      baton.cluster.drain:
        node: "{{ baton_name }}"
        reason: rolling maintenance
        wait_timeout: 3600
      delegate_to: localhost
      become: false

    - name: Run the maintenance tasks
      ansible.builtin.include_tasks: "{{ maintenance_tasks | default('tasks/update_and_reboot.yml') }}"

    - name: Return the node to service, with its VMs
      baton.cluster.drain:
        node: "{{ baton_name }}"
        state: active
        failback: true
        wait_for_recovery: true
        reason: rolling maintenance
        wait_timeout: 3600
      delegate_to: localhost
      become: false
