# How the cost of each feature grows with its input. Uses the variables of ../../suites.mk.
#   ARGS=PATTERN...  selects the rows with one of these in their name
.PHONY: growth

growth: $(SUITE_PREREQUISITE) | suite-setup
	python3 -Bu -m e2e.bench.growth.main $(SUITE_BINARY) $(E2E)/results/$@ $(ARGS)
