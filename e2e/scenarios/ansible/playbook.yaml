# docs/install/service.md shows this task. The release files are in ~/minik8s on each machine.
- name: Install the servers
  hosts: servers
  serial: 1
  become: true
  gather_facts: false
  vars:
    join: "{{ '--cluster-init' if inventory_hostname == groups.servers[0] else '--join https://10.0.0.1:6443' }}"
  tasks:
    - name: Install minik8s
      ansible.builtin.command: >-
        sh /home/alice/minik8s/install.sh server -o json {{ join }} {{ server_flags | default('') }}
        --token {{ server_secret }} --agent-token {{ agent_secret }}
      register: install
      changed_when: install.rc == 0 and (install.stdout | from_json).changed

- name: Install the workers
  hosts: workers
  become: true
  gather_facts: false
  tasks:
    - name: Install minik8s
      ansible.builtin.command: >-
        sh /home/alice/minik8s/install.sh agent -o json --join https://10.0.0.1:6443 --token {{ agent_secret }}
      register: install
      changed_when: install.rc == 0 and (install.stdout | from_json).changed
