# The ingress beside nginx and Traefik. ARGS selects exchanges by a part of their name. Uses the variables of ../suites.mk.
.PHONY: ingress-differential

ingress-differential: $(SUITE_PREREQUISITE) suite-setup $(TRAEFIK)/bin/traefik
	@.ci/packages openssl python3-grpcio python3-h2
	e2e/ingress-differential/run.sh $(SUITE_BINARY) $(TRAEFIK)/bin/traefik $(E2E)/results/$@ $(ARGS)
