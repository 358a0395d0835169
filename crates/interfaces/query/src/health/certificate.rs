//! The certificate from ACME: its report, when the next is ordered, and the problem if that fails.

use model::certificate::{Acme, Certificate};
use model::health::Severity;
use model::{JobStatus, NewJob, State, SystemUser, Timestamp};
use protocol::Opcode;
use protocol::certificate::{CertificateInfo, CertificateReport};
use protocol::health::Code;
use protocol::op::{Nothing, OpId, system_job};

use super::Findings;
use super::repairs::has_rested;

/// Seconds after a failed order. It doubles with each failure: Let's Encrypt allows five in an hour.
const RETRY_DELAY_S: u64 = 900;
const MAX_DOUBLINGS: u32 = 4;

pub fn report(state: &State, user: &str, now: Timestamp) -> CertificateReport {
    let Some(acme) = &state.acme else { return CertificateReport::default() };
    let mut settings = acme.settings.clone();
    settings.secrets_mut().for_each(String::clear);
    let info =
        |it: &Certificate| CertificateInfo { names: it.names.clone(), obtained: it.obtained, expires: it.not_after };
    CertificateReport {
        wanted_names: settings.wanted_names(state),
        directory: Some(settings.directory.clone()),
        challenge: Some(settings.challenge.kind().into()),
        settings: model::caller::has_root_rights(user).then_some(settings),
        certificate: acme.certificate.as_ref().map(info),
        failure: acme.failure.clone(),
        next_order: Some(next_order(state, acme, now).max(now)),
    }
}

/// A recorded time that lies in the future delays nothing: a clock was wrong then.
fn next_order(state: &State, acme: &Acme, now: Timestamp) -> Timestamp {
    let after = |since: Timestamp, delay_s| since.unless_future(now).map_or(now, |since| since.plus_seconds(delay_s));
    match (&acme.failure, &acme.certificate) {
        (Some(failure), _) => after(failure.at, RETRY_DELAY_S << failure.count.saturating_sub(1).min(MAX_DOUBLINGS)),
        // To a clock that is ahead, each new certificate would be due at once.
        (None, Some(certificate)) if acme.settings.wanted_names(state).is_subset(&certificate.names) => {
            certificate.renewal().max(after(certificate.obtained, certificate.lifetime_s() / 3))
        }
        (None, _) => now,
    }
}

/// Returns the job that orders a certificate, if one is due.
pub fn due_order(state: &State, now: Timestamp) -> Option<NewJob> {
    let acme = state.acme.as_ref()?;
    let mut orders =
        state.jobs.values().filter(|job| job.ops.iter().any(|op| OpId::CertificateRenew.matches(&op.input)));
    // A job that is killed or cancelled records no failure.
    let is_due = next_order(state, acme, now) <= now
        && orders.all(|job| job.status == JobStatus::Success || has_rested(job, RETRY_DELAY_S, now));
    is_due.then(|| system_job(SystemUser::Schedule, &Opcode::CertificateRenew(Nothing {})))
}

pub(super) fn check(found: &mut Findings<'_>) {
    if let Some((severity, text)) = found.state.acme.as_ref().and_then(|acme| problem(acme, found.now)) {
        let advice = "See 'cardume certificate info'. Repair the cause, then run 'cardume certificate renew'.";
        found.add(Code::RenewalFailing, found.cluster_name(), severity, text, advice);
    }
}

fn problem(acme: &Acme, now: Timestamp) -> Option<(Severity, String)> {
    // Whether at most the nth part of the lifetime is left.
    let is_in_last = |part: u64| {
        acme.certificate.as_ref().is_some_and(|it| it.not_after <= now.plus_seconds(it.lifetime_s() / part))
    };
    let cause = match &acme.failure {
        Some(failure) => format!("The last order of a certificate has failed: {}.", failure.text),
        None if is_in_last(6) => "The certificate's renewal is overdue; the job queue may be drained.".into(),
        None => return None,
    };
    let effect = match &acme.certificate {
        None => "Browsers do not trust the cluster yet.".into(),
        Some(certificate) if certificate.not_after <= now => "The present one has expired.".into(),
        Some(certificate) => {
            format!("The present one expires in {} day(s).", (certificate.not_after.seconds() - now.seconds()) / 86_400)
        }
    };
    Some((if is_in_last(12) { Severity::Critical } else { Severity::Warning }, format!("{cause} {effect}")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use model::certificate::OrderFailure;
    use model::testing::{mirrored, proposal};
    use model::{Command, Secret, Uuid};
    use serde_json::json;

    use super::*;

    fn day(number: u64) -> Timestamp {
        Timestamp(1_790_000_000_000_000).plus_seconds(number * 86_400)
    }

    /// Returns a cluster with a certificate for the days 0 to 90.
    fn cluster(change: impl FnOnce(&mut Acme)) -> State {
        let challenge = json!({"dns_update": {"server": "ns", "key_name": "k", "secret_key": "hush"}});
        let settings = json!({"directory": "https://acme.invalid", "names": ["vm.test"], "challenge": challenge});
        let certificate = Certificate {
            names: ["vm.test".to_owned(), "removed.test".into()].into(),
            chain: String::new(),
            key: Secret("hush".into()),
            not_before: day(0),
            not_after: day(90),
            obtained: day(0),
        };
        let mut acme = Acme {
            settings: serde_json::from_value(settings).unwrap(),
            revision: Uuid::nil(),
            account: Some(Secret("hush".into())),
            certificate: Some(certificate),
            failure: None,
        };
        change(&mut acme);
        State { acme: Some(Arc::new(acme)), ..mirrored("ss", 2) }
    }

    fn failed(at: Timestamp, count: u32) -> State {
        cluster(|acme| acme.failure = Some(OrderFailure { at, text: "no".into(), count }))
    }

    #[test]
    fn an_order_is_due_for_age_a_new_name_or_a_failure() {
        let obtained = |at| cluster(|acme| acme.certificate.as_mut().unwrap().obtained = at);
        for (case, state, now, is_due) in [
            ("young", cluster(|_| {}), day(59), false),
            ("old", cluster(|_| {}), day(60), true),
            ("none", cluster(|acme| acme.certificate = None), day(0), true),
            ("new name", cluster(|acme| _ = acme.settings.names.insert("new.test".into())), day(1), true),
            ("clock ahead", obtained(day(400)), day(401), false),
            ("clock corrected", obtained(day(400)), day(60), true),
            ("just failed", failed(day(70), 1), day(70).plus_seconds(899), false),
            ("failed", failed(day(1), 1), day(1).plus_seconds(900), true),
            ("failed twice", failed(day(70), 2), day(70).plus_seconds(900), false),
            ("failed often", failed(day(70), 500), day(70).plus_seconds(4 * 3600), true),
        ] {
            assert_eq!(due_order(&state, now).is_some(), is_due, "{case}");
        }
        let mut state = cluster(|_| {});
        let job = Command::SubmitJob(due_order(&state, day(60)).unwrap());
        state.apply(&proposal(&state, vec![job])).unwrap();
        assert!(due_order(&state, day(61)).is_none());
    }

    #[test]
    fn a_failed_or_overdue_renewal_is_a_problem_and_at_last_a_critical_one() {
        let severity = |state: State, now| problem(state.acme.as_ref().unwrap(), now).map(|(severity, _)| severity);
        assert_eq!(severity(cluster(|_| {}), day(74)), None);
        assert_eq!(severity(cluster(|_| {}), day(75)), Some(Severity::Warning));
        assert_eq!(severity(failed(day(60), 1), day(60)), Some(Severity::Warning));
        assert_eq!(severity(failed(day(60), 1), day(83)), Some(Severity::Critical));
    }

    #[test]
    fn the_report_has_no_secret() {
        assert_eq!(report(&cluster(|_| {}), "rapi:ana", day(1)).settings, None);
        let report = json!(report(&cluster(|_| {}), "root", day(1)));
        assert!(!report.to_string().contains("hush"), "{report}");
        assert_eq!(report["next_order"], json!(day(60)));
    }
}
