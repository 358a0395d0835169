# Entry points; the logic is in scripts/. Every target can be run repeatedly.

.PHONY: help demo test test-changed test-long test-emulated test-status bench build deb iso repository check guest setup clean

# Only from the command line: other tools export these names.
ARCH =
REVISION =
ONLY =
BASE =

help:
	@echo 'make demo          run a cluster on this machine through its lifecycle; KEEP=1 leaves it running'
	@echo 'make test          run lints, unit tests, simulations and lab tests; CRATE=name tests only that crate'
	@echo 'make test-changed  run only the tests that your changes can affect; BASE=commit compares with that commit'
	@echo 'make test-long     run interruption matrices, soak and torture tests on one commit; SHARDS=1 stops after a shard'
	@echo 'make test-emulated test Xen, LVM, the Debian package and the image on emulated machines, likewise'
	@echo 'make test-status   show the last commit on which each long and emulated test has passed'
	@echo 'make bench         run the benchmarks and write the tables of docs/performance.md; ONLY="name..." selects blocks'
	@echo 'make build         build target/release/cardume'
	@echo 'make deb           build the Debian package, target/cardume_VERSION_amd64.deb; ARCH=arm64 for a witness'
	@echo 'make repository    build it, cardume-installer and an apt repository in target/repository, signed with your GnuPG key or KEY=id'
	@echo 'make iso           build the installer image, target/cardume_VERSION_amd64.iso; REPOSITORY_URL=url for upgrades'
	@echo 'make check         check formatting, dependencies and lints'
	@echo 'make guest         build the guest kernel, initramfs and OS definition in /var/cache/cardume'
	@echo 'make setup         install missing build and test dependencies'
	@echo 'make clean         remove build output; keeps installed packages and /var/cache/cardume'
	@echo
	@echo 'demo, the tests, bench, iso, guest and setup need root. On Debian 12 and 13 they install missing packages.'

demo:
	@KEEP='$(KEEP)' scripts/demo.sh

test:
	@scripts/test.sh $(if $(CRATE),-E 'package($(CRATE))')

test-changed:
	@scripts/test-changed.sh $(BASE)

test-status:
	@scripts/test-status.sh

test-long:
	@scripts/test-long.sh $(if $(CRATE),-E 'package($(CRATE))')

test-emulated:
	@scripts/test-emulated.sh

bench:
	@scripts/bench.sh $(ONLY)

build:
	@scripts/build.sh

deb:
	@scripts/deb.sh $(if $(ARCH),--architecture '$(ARCH)') $(if $(REVISION),--revision '$(REVISION)')

iso:
	@scripts/iso.sh

# The key is checked first, because the build takes long.
repository:
	@scripts/repository.sh --check
	@$(MAKE) --no-print-directory deb
	@[ '$(ARCH)' = arm64 ] || scripts/installer-deb.sh "$$(ls -t target/cardume_*_amd64.deb | head -n 1)" target
	@scripts/repository.sh "$${REPOSITORY:-target/repository}" target/cardume*_*.deb

check:
	@scripts/check.sh

guest: setup
	@scripts/guest.sh

setup:
	@scripts/setup.sh

clean:
	@rm -rf target guest/target
