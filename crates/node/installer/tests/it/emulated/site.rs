//! A stage of the proof: a directory with the machines' disks, and a network without a route outside.
//!
//! A stage's disks are overlays on those of earlier stages, which are kept for as long as the image is the same. So a
//! run continues with the first stage that has not passed, and any stage can be run by itself.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// For any one step. On a busy host, an emulated machine takes minutes to boot.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The test's own address on the site's network.
pub const CLIENT: &str = "10.0.0.100";

pub fn image() -> PathBuf {
    std::env::var_os("CARDUME_IMAGE").expect("CARDUME_IMAGE is not set; run 'make test-emulated'").into()
}

/// Runs a stage unless it has passed, and returns its directory. `earlier` are the stages whose disks it begins with.
pub fn stage(name: &str, earlier: &[fn() -> PathBuf], test: impl FnOnce(&Site)) -> PathBuf {
    let stages = image().with_file_name("stages");
    let dir = stages.join(name);
    if dir.join("passed").exists() {
        return dir;
    }
    let earlier = Vec::from_iter(earlier.iter().map(|stage| stage()));
    println!("stage {name}: consoles and pictures are in {}", dir.display());
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).unwrap();
    let site = Site { dir: dir.clone(), namespace: format!("cardume-image-{}", std::process::id()) };
    succeed(Command::new("ip").args(["netns", "add", &site.namespace]));
    site.sh(&format!(
        "ip link add lan type bridge && ip address add {CLIENT}/24 dev lan && ip link set lan up && ip link set lo up
         [ -e ../key ] || ssh-keygen -q -t ed25519 -N '' -C test -f ../key"
    ));
    for file in earlier.iter().flat_map(|dir| fs::read_dir(dir).unwrap()).map(|entry| entry.unwrap().path()) {
        let name = file.file_name().unwrap().display();
        match file.extension().and_then(|extension| extension.to_str()) {
            Some("qcow2") => site.sh(&format!("qemu-img create -q -f qcow2 -F qcow2 -b '{}' {name}", file.display())),
            Some("vars") => site.sh(&format!("cp '{}' .", file.display())),
            _ => continue,
        };
    }
    test(&site);
    fs::write(dir.join("passed"), "").unwrap();
    dir
}

pub struct Site {
    dir: PathBuf,
    namespace: String,
}

impl Site {
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns a command in the site's network and directory, which dies with the test.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace, "setpriv", "--pdeathsig=KILL", program]).current_dir(&self.dir);
        command
    }

    pub fn sh(&self, script: &str) -> String {
        succeed(self.command("sh").args(["-ec", script]))
    }

    pub fn public_key(&self) -> String {
        self.sh("cat ../key.pub").trim().to_owned()
    }

    /// Starts a server on the client's address.
    pub fn serve(&self, words: &[&str]) -> Process {
        Process(self.command(words[0]).args(&words[1..]).stdin(Stdio::piped()).spawn().unwrap())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", &self.namespace]).status();
    }
}

/// It is killed on drop.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
pub fn succeed(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert!(status.success(), "{command:?}: {status}\n{stdout}{stderr}");
    stdout
}

/// Waits for a result. An error is what was seen instead.
#[track_caller]
pub fn eventually<T>(what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match look() {
            Ok(found) => return found,
            Err(seen) => assert!(Instant::now() < deadline, "waited in vain for {what}; last seen:\n{seen}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
