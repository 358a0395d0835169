//! The Debian package. What is in it is put into a [`Tree`], and `dpkg-deb` makes the package of that; nothing here needs root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use clap::Args;
use nix::sys::stat::{Mode, umask};

use crate::tree::Tree;
use crate::{commands, completions, libraries, manual, tools};

/// Who is named as the one who looks after the package, unless `DEBFULLNAME` and `DEBEMAIL` say otherwise, as for Debian's own
/// tools.
const MAINTAINER: (&str, &str) = ("Cardume maintainers", "maintainers@cardume.invalid");

/// The product, and the program that it runs for `cardume lab`, `bench` and `sim`.
const PROGRAMS: [&str; 2] = ["usr/bin/cardume", "usr/bin/cardume-lab"];
/// The static program of the OS definition: outside of `/usr/share`, where nothing may depend on the kind of machine.
const GUEST: &str = "usr/lib/cardume/cardume-guest";
/// The OS definition.
const BUSYBOX: &str = "usr/share/cardume/os/busybox";

/// Options of `cargo xtask deb`.
#[derive(Args)]
pub struct DebArgs {
    /// Package this 'cardume', and the 'cardume-lab' beside it, instead of building the release programs
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Makes the version VERSION+N, which is newer than VERSION: for a second package of the same sources' version
    #[arg(long, value_name = "N")]
    revision: Option<u32>,
    /// Put the package into this folder instead of target/
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Don't compress the package: large, but soon made
    #[arg(long)]
    uncompressed: bool,
}

/// When the sources were last changed: two builds of the same sources make the same package.
struct Date {
    /// As seconds since 1970.
    epoch: String,
}

impl Date {
    /// `SOURCE_DATE_EPOCH`, else the last commit's, else now.
    fn find(root: &Path) -> anyhow::Result<Self> {
        if let Ok(epoch) = std::env::var("SOURCE_DATE_EPOCH") {
            return Ok(Self { epoch });
        }
        let commit = Command::new("git").current_dir(root).args(["log", "-1", "--format=%ct"]).output();
        let epoch = match commit {
            Ok(said) if said.status.success() => String::from_utf8(said.stdout)?,
            _ => tools::output(Command::new("date").arg("+%s"), "coreutils")?,
        };
        Ok(Self { epoch: epoch.trim().to_owned() })
    }

    /// In a format of `date`'s.
    fn show(&self, format: &str) -> anyhow::Result<String> {
        let mut date = Command::new("date");
        let shown = tools::output(
            date.env("LC_ALL", "C").args(["-u", "-d", &format!("@{}", self.epoch), format]),
            "coreutils",
        )?;
        Ok(shown.trim().to_owned())
    }
}

/// Builds the package, and prints where it is.
pub fn run(args: &DebArgs) -> anyhow::Result<()> {
    // Modes of folders are what they are in Debian, whoever builds.
    umask(Mode::from_bits_truncate(0o022));
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().context("the sources are gone")?;
    let program = match &args.program {
        Some(program) => program.clone(),
        None => build(&root)?,
    };
    let output = args.output.clone().unwrap_or_else(|| root.join("target"));
    let output = fs::create_dir_all(&output)
        .and_then(|()| output.canonicalize())
        .with_context(|| format!("can't make {}", output.display()))?;
    let version = match args.revision {
        Some(revision) => format!("{}+{revision}", env!("CARGO_PKG_VERSION")),
        None => env!("CARGO_PKG_VERSION").to_owned(),
    };
    let maintainer = format!(
        "{} <{}>",
        std::env::var("DEBFULLNAME").unwrap_or_else(|_| MAINTAINER.0.into()),
        std::env::var("DEBEMAIL").unwrap_or_else(|_| MAINTAINER.1.into())
    );
    let date = Date::find(&root)?;

    let work = tempfile::Builder::new()
        .prefix(".cardume-deb")
        .tempdir_in(&output)
        .context("can't make a folder to work in")?;
    // Where dpkg-shlibdeps looks for the files of a package of this name.
    let tree = Tree::new(&work.path().join("debian/cardume"));
    programs(&tree, &program)?;
    os_definition(&tree, &root)?;
    manual::write(&tree, &date.show("+%F")?)?;
    completions::write(&tree)?;
    tree.file("lib/systemd/system/cardume.service", 0o644, include_str!("../debian/cardume.service"))?;
    tree.file("lib/systemd/system/cardume-guests.service", 0o644, include_str!("../debian/cardume-guests.service"))?;
    tree.file("etc/default/cardume", 0o644, include_str!("../debian/default"))?;
    tree.file("usr/share/lintian/overrides/cardume", 0o644, include_str!("../debian/lintian-overrides"))?;
    documents(&tree, &root, &version, &maintainer, &date)?;
    user_manual(&tree, &root)?;
    control(&tree, work.path(), &version, &maintainer)?;

    let package = output.join(format!("cardume_{version}_amd64.deb"));
    let mut pack = Command::new("dpkg-deb");
    pack.env("SOURCE_DATE_EPOCH", &date.epoch).args(["--root-owner-group", "--build"]);
    pack.arg(if args.uncompressed { "-Znone" } else { "-Zxz" }).arg(tree.root()).arg(&package);
    tools::output(&mut pack, "dpkg")?;
    println!("{}", package.display());
    Ok(())
}

/// Builds the release programs as `make build` does, and returns the path of `cardume`.
fn build(root: &Path) -> anyhow::Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root).args(["build", "--locked", "--release", "--package=cardume", "--package=cardume-lab"]);
    // 'cargo run' has set these for this program. ring's build script watches them: with them, ring and everything that uses it
    // would be compiled again, and once more by the next build without them.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let told = tools::output(cargo.arg("--message-format=json-render-diagnostics"), "cargo")?;
    let messages = told.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let mut programs = messages.filter_map(|message| message["executable"].as_str().map(PathBuf::from));
    programs.find(|program| program.ends_with("cardume")).context("cargo does not say where it has put the program")
}

/// The programs, and their other names.
fn programs(tree: &Tree, program: &Path) -> anyhow::Result<()> {
    for (program, place) in [program, &program.with_file_name("cardume-lab")].into_iter().zip(PROGRAMS) {
        ensure!(program.is_file(), "there is no program {}; 'make build' builds it", program.display());
        strip(program, &tree.place(place)?)?;
    }
    // Where Ganeti has them, and where scripts look.
    for name in commands::links() {
        tree.link("../bin/cardume", &format!("usr/sbin/{name}"))?;
    }
    Ok(())
}

/// Copies a program without what only debuggers read.
fn strip(program: &Path, to: &Path) -> anyhow::Result<()> {
    let mut strip = Command::new("strip");
    strip.args(["--strip-unneeded", "--remove-section=.comment", "--remove-section=.note", "-o"]).arg(to).arg(program);
    tools::output(&mut strip, "binutils").map(drop)
}

/// The OS definition that we ship.
fn os_definition(tree: &Tree, root: &Path) -> anyhow::Result<()> {
    let folder = tree.place(BUSYBOX)?;
    tools::output(Command::new(root.join("scripts/os-busybox.sh")).arg(&folder), "cargo")?;
    let (guest, link) = (folder.join("cardume-guest"), format!("{BUSYBOX}/cardume-guest"));
    strip(&guest, &tree.place(GUEST)?)?;
    fs::remove_file(&guest).with_context(|| format!("can't remove {}", guest.display()))?;
    tree.link("../../../../lib/cardume/cardume-guest", &link)
}

/// The manual, so that the runbooks are at hand on every node. It is not compressed, which would break its links.
fn user_manual(tree: &Tree, root: &Path) -> anyhow::Result<()> {
    let copy = |source: &Path, target: &str| {
        let content = fs::read(source).with_context(|| format!("can't read {}", source.display()))?;
        tree.file(&format!("usr/share/doc/cardume/{target}"), 0o644, content)
    };
    let docs = Tree::new(&root.join("docs"));
    for page in docs.files()? {
        copy(&docs.root().join(&page), &format!("manual/{page}"))?;
    }
    copy(&root.join("SPECIFICATION.md"), "SPECIFICATION.md")
}

/// What Debian's policy wants to be told.
fn documents(tree: &Tree, root: &Path, version: &str, maintainer: &str, date: &Date) -> anyhow::Result<()> {
    let folder = "usr/share/doc/cardume";
    tree.file(&format!("{folder}/copyright"), 0o644, include_str!("../debian/copyright"))?;
    let change = format!(
        "cardume ({version}) unstable; urgency=medium\n\n  * Version {version}.\n\n -- {maintainer}  {}\n",
        date.show("+%a, %d %b %Y %H:%M:%S +0000")?
    );
    let (changelog, notices) = (format!("{folder}/changelog"), format!("{folder}/libraries"));
    tree.file(&changelog, 0o644, change)?;
    tree.file(&notices, 0o644, libraries::notices(root)?)?;
    tree.compress(&[changelog, notices])
}

/// What `dpkg` is told of the package, and its scripts.
fn control(tree: &Tree, work: &Path, version: &str, maintainer: &str) -> anyhow::Result<()> {
    let files = tree.files()?;
    let sums = tools::output(Command::new("md5sum").current_dir(tree.root()).arg("--").args(&files), "coreutils")?;
    let size: u64 = files
        .iter()
        .map(|file| Ok(fs::metadata(tree.root().join(file))?.len().div_ceil(1024)))
        .sum::<std::io::Result<u64>>()
        .context("can't add up the sizes of the files")?;
    tree.file("DEBIAN/md5sums", 0o644, sums)?;
    tree.file("DEBIAN/conffiles", 0o644, "/etc/default/cardume\n")?;
    tree.file("DEBIAN/postinst", 0o755, include_str!("../debian/postinst"))?;
    tree.file("DEBIAN/prerm", 0o755, include_str!("../debian/prerm"))?;
    tree.file("DEBIAN/postrm", 0o755, include_str!("../debian/postrm"))?;
    let libraries = shared_libraries(work, &PROGRAMS.map(|program| tree.root().join(program)))?;
    let control = format!(
        "Package: cardume
Version: {version}
Architecture: amd64
Maintainer: {maintainer}
Installed-Size: {size}
Depends: {libraries}, adduser
Recommends: qemu-system-x86, e2fsprogs
Suggests: busybox-static, fence-agents, iproute2, lvm2, ovmf
Conflicts: ganeti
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

/// The packages with the libraries that programs need, as a list for `Depends`.
fn shared_libraries(work: &Path, programs: &[PathBuf]) -> anyhow::Result<String> {
    // dpkg-shlibdeps wants to be in the sources of a Debian package.
    Tree::new(work).file("debian/control", 0o644, "Source: cardume\n\nPackage: cardume\nArchitecture: amd64\n")?;
    let mut ask = Command::new("dpkg-shlibdeps");
    let told = tools::output(ask.current_dir(work).arg("-O").args(programs), "dpkg-dev")?;
    let list = told.lines().find_map(|line| line.strip_prefix("shlibs:Depends="));
    list.map(str::to_owned).context("dpkg-shlibdeps does not say what the programs need")
}
