---
- name: Let the pip tasks of release 0.5 trust what the controller trusts, such as the CA of a proxy
  hosts: replicad_archivers
  gather_facts: false
  tasks:
    - name: Copy the controller's CAs
      ansible.builtin.copy:
        src: /etc/ssl/certs/ca-certificates.crt
        dest: /etc/ssl/controller.crt
        mode: "0644"
