# The ingress beside nginx and Traefik. ARGS selects exchanges by a part of their name. Uses the variables of ../../suites.mk.
.PHONY: ingress-differential

ingress-differential: $(SUITE_PREREQUISITE) suite-setup $(TRAEFIK)/bin/traefik
	@.ci/packages openssl python3-grpcio python3-h2
	e2e/differential/ingress/run.sh $(SUITE_BINARY) $(TRAEFIK)/bin/traefik $(E2E)/results/$@ $(ARGS)

# The same judges, for generated route tables and requests. A failure prints the variables that replay it.
.PHONY: ingress-generated

ingress-generated: REQUESTS ?= 100000
ingress-generated: $(SUITE_PREREQUISITE) suite-setup $(TRAEFIK)/bin/traefik
	@.ci/packages libnginx-mod-http-headers-more-filter
	e2e/differential/ingress/generated.sh $(SUITE_BINARY) $(TRAEFIK)/bin/traefik $(E2E)/results/$@ \
		$(SEED) $(REQUESTS) $(FIRST_ROUND)
