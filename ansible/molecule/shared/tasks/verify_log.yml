---
# Verify every record, root and signature of this host's log, offline.
- name: Verify the log
  block:
    - name: Stop the node
      ansible.builtin.systemd_service:
        name: replicad
        state: stopped

    - name: Verify every record, root and signature
      ansible.builtin.command: runuser -u replicad -- replicad-cli verify --config /etc/replicad.yaml
      changed_when: false
  always:
    - name: Start the node
      ansible.builtin.systemd_service:
        name: replicad
        state: started
