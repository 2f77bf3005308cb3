# A controller-runtime suite against minik8s and against kube-apiserver with etcd. Include it after e2e/suites.mk.
#   ARGS=...               selects parts: minik8s, reference, start
#   ENVTEST_REFERENCE=DIR  takes etcd, kube-apiserver and kubectl from DIR instead of building them
.PHONY: envtest

ENVTEST_REFERENCE ?= $(REFERENCE)

# go.mod has the versions of e2e/conformance/go.mod, so that the two share Go's build cache.
$(E2E)/bin/envtest.test: e2e/scenarios/envtest/go.mod $(wildcard e2e/scenarios/envtest/*.go) | suite-setup
	$(call go-test,e2e/scenarios/envtest)

envtest: $(SUITE_PREREQUISITE) $(E2E)/bin/envtest.test $(addprefix $(ENVTEST_REFERENCE)/,etcd kube-apiserver kubectl)
	e2e/scenarios/envtest/run.sh $(SUITE_BINARY) $(E2E)/bin/envtest.test $(ENVTEST_REFERENCE) $(ARGS)
