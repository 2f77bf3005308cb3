# `make site` builds the manual with mdBook, in target/site/minik8s-manual, and packs it for `make dist`.
# It fails on a broken link or anchor, and on a page that docs/README.md does not list.
.PHONY: site site-setup lint-site

SITE_SOURCE := cmd/packaging/site
SITE_NAME := minik8s-manual
SITE_ARCHIVE := target/site/$(SITE_NAME).tar.gz

# The archive depends only on the commit, not on who builds it or when.
site: site-setup
	rm -rf target/site
	python3 $(SITE_SOURCE)/build.py . target/site
	@tar --create --file $(SITE_ARCHIVE) --use-compress-program 'gzip -n' --directory target/site --sort=name \
		--owner=0 --group=0 --numeric-owner --mode=a=rX,u+w \
		--mtime=@$$(git log -1 --format=%ct 2>/dev/null || date +%s) $(SITE_NAME)
	@echo 'Open file://$(CURDIR)/target/site/$(SITE_NAME)/index.html'

site-setup:
	@.ci/packages python3
	@.ci/tools mdbook

lint-setup: site-setup

lint-site: site
	python3 $(SITE_SOURCE)/test_build.py --quiet
