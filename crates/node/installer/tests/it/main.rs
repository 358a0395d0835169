//! The image on emulated machines. `make test-emulated` builds it, and runs these tests as root.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod emulated;
