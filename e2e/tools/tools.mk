# Go programs. All are built with the same flags, so that they share Go's build cache. Kubernetes' programs report the
# version that they are linked with, and one conformance test needs it to find its fixture.

GO_VERSION_PACKAGE := k8s.io/component-base/version
KUBERNETES_VERSION := $(file <lib/api/data/kubernetes-version)
KUBERNETES_MINOR := $(word 2,$(subst ., ,$(KUBERNETES_VERSION)))
GO_VERSION_VALUES := gitVersion=$(KUBERNETES_VERSION) gitMajor=1 gitMinor=$(KUBERNETES_MINOR)
GO_BUILD_FLAGS := -buildvcs=false -ldflags '-s -w $(addprefix -X $(GO_VERSION_PACKAGE).,$(GO_VERSION_VALUES))'
# $(call go-build,MODULE DIRECTORY,PACKAGE) and $(call go-test,MODULE DIRECTORY). Go does not rewrite a current output.
go-build = CGO_ENABLED=0 go -C $1 build $(GO_BUILD_FLAGS) -o $@ $2 && touch $@
go-test = CGO_ENABLED=0 go -C $1 vet . && CGO_ENABLED=0 go -C $1 test -c -vet=off $(GO_BUILD_FLAGS) -o $@ . && touch $@

KUBECTL_BINARY := $(TOOLS)/kubectl
HELM_BINARY := $(TOOLS)/helm

.PHONY: go-setup old-kubectl
go-setup:
	@.ci/tools go
old-kubectl:
	@.ci/tools old-kubectl

# A link to another version may be in the way, which Go would write through.
$(KUBECTL_BINARY): e2e/tools/go.mod | go-setup
	@rm -f $@
	$(call go-build,e2e/tools,k8s.io/kubernetes/cmd/kubectl)
$(HELM_BINARY): e2e/tools/go.mod | go-setup
	@rm -f $@
	$(call go-build,e2e/tools,helm.sh/helm/v4/cmd/helm)
