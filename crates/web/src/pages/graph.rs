//! Graphs of an instance's recent load.

use maud::{Markup, html};
use model::Timestamp;
use protocol::load::{LoadSample, SAMPLE_INTERVAL_S, SAMPLE_TTL_S};

use crate::i18n::t;
use crate::widgets::{bytes, duration, number};

const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;
/// The shortest period shown, in seconds. It grows with the samples, so that a new guest's are not a sliver.
const MIN_PERIOD_S: u64 = 120;

/// A line: its name, if the graph has two, and its value in a sample.
type Series = (&'static str, fn(&LoadSample) -> f32);

pub fn render(samples: &[LoadSample], now: Timestamp, memory_bytes: f64) -> Markup {
    let Some(first) = samples.first() else { return Markup::default() };
    let age_s = |sample: &LoadSample| now.0.saturating_sub(sample.at.0) as f64 / 1e6;
    let period_s = (age_s(first) as u64).next_multiple_of(60).clamp(MIN_PERIOD_S, SAMPLE_TTL_S) as f64;
    let current = samples.last().filter(|last| age_s(last) < 3.0 * SAMPLE_INTERVAL_S as f64);
    let graph = |title: &str, series: &[Series], least_top: f64, format: fn(f64) -> String| {
        let values = series.iter().flat_map(|(_, value)| samples.iter().map(value));
        let top = values.map(f64::from).fold(least_top, f64::max);
        let point = |sample: &LoadSample, value: f32| {
            (WIDTH * (1.0 - age_s(sample) / period_s), HEIGHT * (1.0 - f64::from(value) / top))
        };
        html! { figure.card.graph {
            figcaption {
                h2 { (title) }
                @for (name, value) in series {
                    span {
                        @if !name.is_empty() { (name) " " } b {
                            (current.map_or("–".into(), |it| format(value(it).into())))
                        }
                    }
                }
            }
            svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) preserveAspectRatio="none" aria-hidden="true" {
                @for (_, value) in series { g {
                    @for run in samples.chunk_by(|a, b| b.at.0 - a.at.0 < 3 * SAMPLE_INTERVAL_S * 1_000_000) {
                        (line(&run.iter().map(|sample| point(sample, value(sample))).collect::<Vec<_>>()))
                    }
                } }
            }
            p.axis { span { "−" (duration(period_s)) } span { (t("Scale")) " " (format(top)) } }
        } }
    };
    let rate: fn(f64) -> String = |value| format!("{}/s", bytes(value));
    html! { .graphs #load {
        (graph("CPU", &[("", |it| it.cpu_percent)], 100.0, |value| format!("{}\u{a0}%", number(value, 0))))
        (graph(t("Memory on the node"), &[("", |it| it.memory)], memory_bytes.max(1.0), bytes))
        (graph(t("Disk"), &[(t("Read"), |it| it.read), (t("Written"), |it| it.written)], 1_048_576.0, rate))
        (graph(t("Network"), &[(t("In"), |it| it.received), (t("Out"), |it| it.sent)], 10_240.0, rate))
    } }
}

/// Draws a line through the points, with the area below it.
fn line(points: &[(f64, f64)]) -> Markup {
    let (Some((start, _)), Some((end, _))) = (points.first(), points.last()) else { return Markup::default() };
    let list = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect::<Vec<_>>().join(" ");
    // A path with round caps shows a single point as a dot.
    html! { polygon points=(format!("{start:.1},{HEIGHT} {list} {end:.1},{HEIGHT}")) {} path d={ "M" (list) "h0" } {} }
}
