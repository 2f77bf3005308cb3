# A playbook that installs a cluster, and runs again. Uses the variables of ../../suites.mk.
.PHONY: ansible

ansible: $(SUITE_PREREQUISITE) $(E2E)/images/tutorials/index.json | suite-setup
	@.ci/packages ansible-core ca-certificates dnsmasq-base jq openssh-client openssh-server sudo
	e2e/scenarios/ansible/run.sh $(SUITE_BINARY) $(E2E)/images/tutorials $(E2E)/results/$@
