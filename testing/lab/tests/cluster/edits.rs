//! Concurrent changes of one object's settings.

use crate::support::*;

#[test]
fn no_acknowledged_change_is_undone_by_one_of_another_setting() {
    let cluster = &formed(2, false);
    let directory = "--no-check --kind ldap --url ldaps://dc.invalid --account reader school";
    cluster.ok("node01", &format!("echo secret | cardume directory add {directory}"));
    cluster.ok("node01", "cardume project add --networks '' class");
    // Each option is followed by its key in the export.
    for (command, options) in [
        ("directory modify --no-check school", "--account:account --recheck:recheck_s"),
        ("project modify class", "--max-instances:max_instances --max-running:max_running"),
        ("ha set", "--grace:grace_s --exempt-after:exempt_after_s"),
    ] {
        let script = format!(
            r#"for value in $(seq 201 210); do
                : >/run/done
                for it in {options}; do cardume {command} ${{it%:*}} $value >&2 && echo ${{it#*:}} >>/run/done & done
                wait
                [ -s /run/done ] || exit 1
                cardume config export >/run/export
                for key in $(cat /run/done); do grep -Eq "$key = \"?$value" /run/export || echo "$key=$value"; done
            done"#
        );
        assert_eq!(cluster.ok("node01", &script), "", "lost by '{command}'");
    }
}
