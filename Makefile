# What a newcomer types. The work is in scripts/; every target can be repeated.

.PHONY: help demo test test-long test-emulated build deb check guest setup clean

help:
	@echo 'make demo          a cluster on this machine, taken through its life; KEEP=1 leaves it running'
	@echo 'make test          lints, units, simulations, real daemons and guests; CRATE=name runs only that crate'
	@echo 'make test-long     interruption matrices, soak and torture tests, with a new seed'
	@echo 'make test-emulated clusters on emulated machines, with Xen, LVM and our package'
	@echo 'make build         target/release/cardume'
	@echo 'make deb           the Debian package, target/cardume_VERSION_amd64.deb'
	@echo 'make check         format, dependencies and lints only'
	@echo 'make guest         kernel, initramfs and OS definition of the guests, in /var/cache/cardume'
	@echo 'make setup         only install what is missing on this machine'
	@echo 'make clean         remove what was built here; not what was installed, nor /var/cache/cardume'
	@echo
	@echo 'demo, the tests, guest and setup need root; Debian 12 and 13 get what is missing installed.'

demo:
	@KEEP='$(KEEP)' scripts/demo.sh

test:
	@scripts/test.sh $(if $(CRATE),-E 'package($(CRATE))')

test-long:
	@scripts/test-long.sh $(if $(CRATE),-E 'package($(CRATE))')

test-emulated:
	@scripts/test-emulated.sh

build:
	@scripts/build.sh

deb:
	@scripts/deb.sh

check:
	@scripts/check.sh

guest: setup
	@scripts/guest.sh

setup:
	@scripts/setup.sh

clean:
	@rm -rf target guest/target
