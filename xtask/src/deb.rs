//! Builds the Debian package: stages its files in a [`Tree`] and runs `dpkg-deb` on it. Does not need root.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use clap::Args;
use nix::sys::stat::{Mode, umask};

use crate::architecture::Architecture;
use crate::tree::Tree;
use crate::{commands, completions, libraries, manual, tools};

/// The default maintainer. `DEBFULLNAME` and `DEBEMAIL` override it, as in Debian's own tools.
const MAINTAINER: (&str, &str) = ("Cardume maintainers", "maintainers@cardume.invalid");

/// The static binary of the OS definition. It is outside `/usr/share`, which must be architecture-independent.
const GUEST: &str = "usr/lib/cardume/cardume-guest";
/// The directory of the busybox OS definition.
const BUSYBOX: &str = "usr/share/cardume/os/busybox";

/// The packages that only a node with guests uses.
const FOR_GUESTS: &str = "\
Recommends: qemu-system-x86, qemu-utils, ovmf, swtpm, e2fsprogs, curl, ca-certificates, bzip2, lzop, xz-utils, zstd,
 nftables, conntrack, smartmontools, tzdata, openssh-client, cifs-utils, fdisk, udev, xfsprogs
Suggests: busybox-static, ceph-common, fence-agents, libguestfs0, lvm2, mdadm, nbdkit, nfs-common, qemu-block-extra,
 virt-v2v
";
/// What a witness uses to send alerts and to monitor its drives.
const FOR_WITNESSES: &str = "Recommends: ca-certificates, tzdata, smartmontools\n";

/// Options of `cargo xtask deb`.
#[derive(Args)]
pub struct DebArgs {
    /// The architecture of the machines that will install the package
    #[arg(long, value_enum, default_value = "amd64")]
    architecture: Architecture,
    /// Package this 'cardume' binary (for amd64, with the 'cardume-lab' next to it) instead of building a release
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Use the version VERSION+N, which sorts after VERSION, to make a second package of the same version
    #[arg(long, value_name = "N")]
    revision: Option<u32>,
    /// Write the package to this directory instead of target/
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Skip compression, for a faster build and a larger package
    #[arg(long)]
    uncompressed: bool,
}

/// The time of the last change to the sources. Using it instead of the current time makes the package reproducible.
struct SourceDate {
    /// Seconds since the Unix epoch.
    epoch: String,
}

impl SourceDate {
    /// Uses `SOURCE_DATE_EPOCH` if it is set, otherwise the time of the last commit, otherwise the current time.
    fn find(root: &Path) -> anyhow::Result<Self> {
        if let Ok(epoch) = std::env::var("SOURCE_DATE_EPOCH") {
            return Ok(Self { epoch });
        }
        let commit = Command::new("git").current_dir(root).args(["log", "-1", "--format=%ct"]).output();
        let epoch = match commit {
            Ok(git) if git.status.success() => String::from_utf8(git.stdout)?,
            _ => tools::output(Command::new("date").arg("+%s"), "coreutils")?,
        };
        Ok(Self { epoch: epoch.trim().to_owned() })
    }

    /// Formats the time with a `date` format string.
    fn show(&self, format: &str) -> anyhow::Result<String> {
        let mut date = Command::new("date");
        let shown = tools::output(
            date.env("LC_ALL", "C").args(["-u", "-d", &format!("@{}", self.epoch), format]),
            "coreutils",
        )?;
        Ok(shown.trim().to_owned())
    }
}

/// Builds the package and prints its path.
pub fn run(args: &DebArgs) -> anyhow::Result<()> {
    // Give directories Debian's standard mode, whatever the builder's umask is.
    umask(Mode::from_bits_truncate(0o022));
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().context("cannot find the source directory")?;
    let architecture = args.architecture;
    let program = match (&args.program, architecture) {
        (Some(program), _) => program.clone(),
        (None, Architecture::Amd64) => build(&root)?,
        (None, Architecture::Arm64) => {
            tools::output(&mut builder(root.join("scripts/arm64.sh")), "cargo")?.trim_end().into()
        }
    };
    let output = args.output.clone().unwrap_or_else(|| root.join("target"));
    let output = fs::create_dir_all(&output)
        .and_then(|()| output.canonicalize())
        .with_context(|| format!("cannot create {}", output.display()))?;
    let version = match args.revision {
        Some(revision) => format!("{}+{revision}", env!("CARGO_PKG_VERSION")),
        None => env!("CARGO_PKG_VERSION").to_owned(),
    };
    let maintainer = format!(
        "{} <{}>",
        std::env::var("DEBFULLNAME").unwrap_or_else(|_| MAINTAINER.0.into()),
        std::env::var("DEBEMAIL").unwrap_or_else(|_| MAINTAINER.1.into())
    );
    let date = SourceDate::find(&root)?;

    let work = tempfile::Builder::new()
        .prefix(".cardume-deb")
        .tempdir_in(&output)
        .context("cannot create a temporary directory")?;
    // dpkg-shlibdeps expects the package's files at this path.
    let tree = Tree::new(&work.path().join("debian/cardume"));
    programs(&tree, &program, architecture)?;
    if architecture.runs_guests() {
        os_definition(&tree, &root)?;
    }
    web_libraries(&tree, &root)?;
    for name in ["prometheus/cardume.rules.yml", "grafana/cardume.json"] {
        let content =
            fs::read(root.join("contrib").join(name)).with_context(|| format!("cannot read contrib/{name}"))?;
        tree.file(&format!("usr/share/cardume/{name}"), 0o644, content)?;
    }
    manual::write(&tree, &date.show("+%F")?)?;
    completions::write(&tree)?;
    tree.file("lib/systemd/system/cardume.service", 0o644, include_str!("../debian/cardume.service"))?;
    tree.file("lib/systemd/system/cardume-guests.service", 0o644, include_str!("../debian/cardume-guests.service"))?;
    tree.file("etc/default/cardume", 0o644, include_str!("../debian/default"))?;
    tree.file("etc/needrestart/conf.d/cardume.conf", 0o644, include_str!("../debian/needrestart.conf"))?;
    tree.file("usr/share/lintian/overrides/cardume", 0o644, include_str!("../debian/lintian-overrides"))?;
    documents(&tree, &root, &version, &maintainer, &date, architecture)?;
    user_manual(&tree, &root)?;
    control(&tree, work.path(), &version, &maintainer, architecture)?;

    let package = output.join(format!("cardume_{version}_{}.deb", architecture.name()));
    let mut pack = Command::new("dpkg-deb");
    pack.env("SOURCE_DATE_EPOCH", &date.epoch).args(["--root-owner-group", "--build"]);
    pack.arg(if args.uncompressed { "-Znone" } else { "-Zxz" }).arg(tree.root()).arg(&package);
    tools::output(&mut pack, "dpkg")?;
    println!("{}", package.display());
    Ok(())
}

/// Prepares a program that compiles.
fn builder(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // `cargo run` set these variables for this program. The build script of ring watches them, so passing them on would
    // rebuild ring and all its dependents, now and again in the next normal build.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Builds the programs with link-time optimisation, and returns the path of `cardume`.
fn build(root: &Path) -> anyhow::Result<PathBuf> {
    let mut cargo = builder(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root).args(["build", "--locked", "--profile=dist", "--package=cardume", "--package=cardume-lab"]);
    let stdout = tools::output(cargo.arg("--message-format=json-render-diagnostics"), "cargo")?;
    let messages = stdout.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let mut programs = messages.filter_map(|message| message["executable"].as_str().map(PathBuf::from));
    programs.find(|program| program.ends_with("cardume")).context("cargo did not report the path of the cardume binary")
}

/// Installs the binaries and the `gnt-*` links.
fn programs(tree: &Tree, program: &Path, architecture: Architecture) -> anyhow::Result<()> {
    for (program, place) in [program, &program.with_file_name("cardume-lab")].into_iter().zip(architecture.programs()) {
        ensure!(program.is_file(), "{} does not exist; build it with 'make build'", program.display());
        architecture.check(program)?;
        strip(program, &tree.prepare_path(place)?, architecture)?;
    }
    // Ganeti installs its tools there, and existing scripts expect that.
    for name in commands::links() {
        tree.link("../bin/cardume", &format!("usr/sbin/{name}"))?;
    }
    Ok(())
}

/// Copies a binary without its debug information and symbols.
fn strip(program: &Path, to: &Path, architecture: Architecture) -> anyhow::Result<()> {
    let mut strip = Command::new(format!("{}-strip", architecture.gnu_type()));
    strip.args(["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note", "-o"]).arg(to).arg(program);
    tools::output(&mut strip, "binutils").map(drop)
}

/// Installs the bundled OS definition.
fn os_definition(tree: &Tree, root: &Path) -> anyhow::Result<()> {
    let dir = tree.prepare_path(BUSYBOX)?;
    tools::output(Command::new(root.join("scripts/os-busybox.sh")).arg(&dir), "cargo")?;
    let (guest, link) = (dir.join("cardume-guest"), format!("{BUSYBOX}/cardume-guest"));
    strip(&guest, &tree.prepare_path(GUEST)?, Architecture::Amd64)?;
    fs::remove_file(&guest).with_context(|| format!("cannot remove {}", guest.display()))?;
    tree.link("../../../../lib/cardume/cardume-guest", &link)
}

/// Installs xterm.js and noVNC. If they can't be fetched, the script warns and the package has no web consoles.
fn web_libraries(tree: &Tree, root: &Path) -> anyhow::Result<()> {
    let mut script = Command::new(root.join("scripts/web-libraries.sh"));
    let status = script.arg(tree.prepare_path("usr/share/cardume/web")?).status();
    ensure!(status.context("cannot run scripts/web-libraries.sh")?.success(), "cannot unpack the web libraries");
    Ok(())
}

/// The manual, so that the runbooks are at hand on every node. It is not compressed, which would break its links.
fn user_manual(tree: &Tree, root: &Path) -> anyhow::Result<()> {
    let copy = |source: &Path, target: &str| {
        let content = fs::read(source).with_context(|| format!("cannot read {}", source.display()))?;
        tree.file(&format!("usr/share/doc/cardume/{target}"), 0o644, content)
    };
    let docs = Tree::new(&root.join("docs"));
    for page in docs.files()? {
        copy(&docs.root().join(&page), &format!("manual/{page}"))?;
    }
    // The pages beside the manual link to it by its name in the sources.
    tree.link("manual", "usr/share/doc/cardume/docs")?;
    ["CHANGELOG.md", "SECURITY.md", "SPECIFICATION.md"].iter().try_for_each(|page| copy(&root.join(page), page))
}

/// Installs the documentation that Debian policy requires.
fn documents(
    tree: &Tree,
    root: &Path,
    version: &str,
    maintainer: &str,
    date: &SourceDate,
    architecture: Architecture,
) -> anyhow::Result<()> {
    let dir = "usr/share/doc/cardume";
    tree.file(&format!("{dir}/copyright"), 0o644, include_str!("../debian/copyright"))?;
    let change = format!(
        "cardume ({version}) unstable; urgency=medium\n\n  * Version {version}.\n\n -- {maintainer}  {}\n",
        date.show("+%a, %d %b %Y %H:%M:%S +0000")?
    );
    let (changelog, notices) = (format!("{dir}/changelog"), format!("{dir}/libraries"));
    tree.file(&changelog, 0o644, change)?;
    tree.file(&notices, 0o644, libraries::notices(root, architecture)?)?;
    tree.compress(&[changelog, notices])
}

/// Writes the control files and maintainer scripts.
fn control(
    tree: &Tree,
    work: &Path,
    version: &str,
    maintainer: &str,
    architecture: Architecture,
) -> anyhow::Result<()> {
    let files = tree.files()?;
    let sums = tools::output(Command::new("md5sum").current_dir(tree.root()).arg("--").args(&files), "coreutils")?;
    let size: u64 = files
        .iter()
        .map(|file| Ok(fs::metadata(tree.root().join(file))?.len().div_ceil(1024)))
        .sum::<std::io::Result<u64>>()
        .context("cannot compute the installed size")?;
    tree.file("DEBIAN/md5sums", 0o644, sums)?;
    tree.file("DEBIAN/conffiles", 0o644, "/etc/default/cardume\n/etc/needrestart/conf.d/cardume.conf\n")?;
    tree.file("DEBIAN/postinst", 0o755, include_str!("../debian/postinst"))?;
    for (name, script) in [("preinst", include_str!("../debian/preinst")), ("prerm", include_str!("../debian/prerm"))] {
        let script = script.replace("#COMMON#\n", include_str!("../debian/common.sh"));
        tree.file(&format!("DEBIAN/{name}"), 0o755, script)?;
    }
    tree.file("DEBIAN/postrm", 0o755, include_str!("../debian/postrm"))?;
    let libraries = shared_libraries(work, tree, architecture)?;
    let optional = if architecture.runs_guests() { FOR_GUESTS } else { FOR_WITNESSES };
    let architecture = architecture.name();
    let control = format!(
        "Package: cardume
Version: {version}
Architecture: {architecture}
Maintainer: {maintainer}
Installed-Size: {size}
Depends: {libraries}, adduser, iproute2
{optional}Conflicts: ganeti
Section: admin
Priority: optional
Description: high-availability cluster of virtual machines
 Two servers and a small witness become one place where virtual machines keep
 running: with mirrored disks, live migration and automatic failover, and with
 the commands and the remote API of Ganeti.
 .
 The node's daemon is started. It does nothing until 'gnt-cluster init' makes a
 cluster, or 'cardume join' makes the machine a member of one. A machine that is
 a witness only needs none of the recommended packages.
"
    );
    tree.file("DEBIAN/control", 0o644, control)
}

/// Returns the packages of the shared libraries that the programs need, as a list for `Depends`.
fn shared_libraries(work: &Path, tree: &Tree, architecture: Architecture) -> anyhow::Result<String> {
    // dpkg-shlibdeps must run in a Debian source tree.
    Tree::new(work).file("debian/control", 0o644, "Source: cardume\n\nPackage: cardume\nArchitecture: any\n")?;
    let mut shlibdeps = Command::new("dpkg-shlibdeps");
    // Debian's cross toolchains keep their libraries in this directory.
    shlibdeps.env("DEB_HOST_ARCH", architecture.name()).arg(format!("-l/usr/{}/lib", architecture.gnu_type()));
    let programs = architecture.programs().iter().map(|program| tree.root().join(program));
    let stdout = tools::output(shlibdeps.current_dir(work).arg("-O").args(programs), "dpkg-dev")?;
    let list = stdout.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    let list = list.context("dpkg-shlibdeps reported no dependencies")?;
    // A cross toolchain's library is reported as `libc6:arm64` or `libgcc-s1-arm64-cross`. The node has the native one.
    let name = architecture.name();
    Ok(list.replace(&format!("-{name}-cross"), "").replace(&format!(":{name}"), ""))
}
