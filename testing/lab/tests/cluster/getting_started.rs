//! Runs the commands of `docs/start.md`, whose names and addresses are those of a lab. The cluster is formed as on one's
//! own Debian; the installer's tests begin with the image.

mod emulated;

use crate::support::*;

const OWN_DEBIAN: &str = include_str!("../../../../docs/operating/own-debian.md");
const PAGE: &str = include_str!("../../../../docs/start.md");

/// The lines of the page's blocks in a language.
fn block_lines(language: &str) -> Vec<&'static str> {
    let start = format!("```{language}\n");
    let blocks = [OWN_DEBIAN, PAGE].into_iter().flat_map(|page| page.split(&start).skip(1));
    blocks.flat_map(|rest| rest.split_once("```").unwrap().0.lines()).collect()
}

/// The page's commands that begin with `start`, without comments.
fn commands(start: &str) -> Vec<&'static str> {
    let lines = block_lines("sh").into_iter().filter(|line| line.starts_with(start));
    lines.map(|line| line.split(" #").next().unwrap().trim()).collect()
}

/// Returns the lines that `cardume setup` has printed for node02 and the witness, which must look like the page's.
fn pasted_lines(output: &str) -> [&str; 2] {
    let start = "cardume setup --name";
    let lines = Vec::from_iter(output.lines().map(str::trim).filter(|line| line.starts_with(start)));
    let without_token = |line: &&str| line.rsplit_once(' ').unwrap().0.to_owned();
    assert!(lines.iter().map(without_token).eq(commands(start).iter().map(without_token)), "{output}");
    lines.try_into().unwrap()
}

/// Creates the page's cluster on nodes that have their network already. Returns the next steps as two shell lines: the
/// creation of web1, and its migration.
pub fn create_cluster(cluster: &Cluster) -> [String; 2] {
    // A lease that tolerates a busy machine, and replicas that fit on the one disk of all nodes.
    let first = "cardume setup -f --link rep --servers node02=10.0.0.6 --witness witness=10.0.0.7 --user none \
                 -- --lease=5000 -D drbd:sparse=yes";
    for (node, line) in ["node02", "witness"].into_iter().zip(pasted_lines(&cluster.ok("node01", first))) {
        cluster.ok(node, &format!("{line} -f"));
    }
    cluster.wait_for_voters("node01", 3).unwrap();
    cluster.wait_for_arming("node01").unwrap();
    [commands("cardume instance add")[0].to_owned(), trials()]
}

/// The commands of the section "Try it", as a shell line.
fn trials() -> String {
    Vec::from_iter(commands("cardume ").into_iter().skip_while(|line| !line.contains("migrate"))).join(" && ")
}

/// Runs the page's backup commands, with the lab's NAS.
fn set_up_backups(cluster: &Cluster) {
    lab::Nas::start(cluster).unwrap();
    let line = commands("cardume backup").join(" && ").replace("backup@nas.example.com", "nas@10.0.0.100");
    let mut shell = cluster.at("node01").command(["sh", "-c", &format!("cd /run && {line}")]).pty().unwrap();
    shell.read_until("Password of nas@10.0.0.100: ", WAIT_TIMEOUT).unwrap();
    shell.write(format!("{}\n", lab::Nas::PASSWORD).as_bytes()).unwrap();
    let question = shell.read_until("y/[n]", WAIT_TIMEOUT).unwrap();
    assert!(question.contains("SHA256:") && !question.contains(lab::Nas::PASSWORD), "{question}");
    shell.write(b"y\n").unwrap();
    let (status, output) = shell.finish(3 * WAIT_TIMEOUT).unwrap();
    assert!(status.success() && output.contains("nightly"), "{output}");
    assert!(output.contains(cluster.ok("node01", "cat /run/backup.key").trim()), "{output}");
}

#[test]
fn the_pages_backup_commands_ask_about_the_host_key_and_print_the_recovery_sheet() {
    set_up_backups(&formed(1, false));
}

/// A step is one run of the installer, or one command on one machine.
#[test]
fn the_page_takes_at_most_ten_steps_from_the_image_to_a_backed_up_guest() {
    let mut commands = Vec::from_iter(commands("").into_iter().skip_while(|line| !line.starts_with("dd ")));
    commands.truncate(commands.iter().position(|line| line.starts_with("cardume backup schedule")).unwrap() + 1);
    assert!(commands.iter().all(|line| !line.contains(['&', ';', '|'])), "{commands:#?}");
    assert!(3 + commands.len() <= 10, "{commands:#?}");
}
