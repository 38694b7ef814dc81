# The default tasks of rolling_maintenance.yml, for a Debian or Ubuntu host.
- name: Install updates
  ansible.builtin.apt:
    update_cache: true
    upgrade: safe
  become: true

- name: Reboot
  ansible.builtin.reboot:
  become: true
