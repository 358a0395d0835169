# Entry points; the logic is in scripts/. Every target can be run repeatedly.

.PHONY: help demo test test-long test-emulated build deb check guest setup clean

help:
	@echo 'make demo          run a cluster on this machine through its lifecycle; KEEP=1 leaves it running'
	@echo 'make test          run lints, unit tests, simulations and lab tests; CRATE=name tests only that crate'
	@echo 'make test-long     run interruption matrices, soak and torture tests with a random seed'
	@echo 'make test-emulated test Xen, LVM and the Debian package on emulated machines'
	@echo 'make build         build target/release/cardume'
	@echo 'make deb           build the Debian package, target/cardume_VERSION_amd64.deb'
	@echo 'make check         check formatting, dependencies and lints'
	@echo 'make guest         build the guest kernel, initramfs and OS definition in /var/cache/cardume'
	@echo 'make setup         install missing build and test dependencies'
	@echo 'make clean         remove build output; keeps installed packages and /var/cache/cardume'
	@echo
	@echo 'demo, the tests, guest and setup need root. On Debian 12 and 13 they install missing packages.'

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
