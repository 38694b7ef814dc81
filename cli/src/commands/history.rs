//! `clusterctl history`: draws the recorded resource usage of a VM, node or volume.

use std::process::ExitCode;

use proto::admin::{
    NodeHistoryRequest, NodeSample, VmHistoryRequest, VmSample, VolumeHistoryRequest, VolumeSample,
};

use crate::client::CliError;
use crate::{Context, output, span};

/// The width of a graph, which fits a terminal of 100 columns.
const COLUMNS: usize = 36;
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const RANGE_S_MAX: u64 = 31 * 86_400;

/// Arguments of `history`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  clusterctl history vm/web
  clusterctl history node/n1 --range 1d
  clusterctl history volume/vol-a --range 31d -o json")]
pub(crate) struct Args {
    /// The object: vm/NAME, node/NAME or volume/NAME. A bare name is a VM.
    object: String,
    /// The period that ends now, such as 10m, 1d or 31d.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = range_s)]
    range: u32,
}

fn range_s(text: &str) -> Result<u32, String> {
    match span::millis(text)? / 1_000 {
        seconds @ 1..=RANGE_S_MAX => Ok(seconds as u32),
        _ => Err("use a duration from 1s to 31d".to_owned()),
    }
}

/// A row of the output: its title, its value in a sample, and the format of that value.
type Measure<S> = (&'static str, fn(&S) -> Option<f64>, fn(f64) -> String);

const VM: [Measure<VmSample>; 7] = [
    ("CPU use", |it| Some(it.cpu_use), percent),
    ("CPU wait", |it| Some(it.cpu_wait), percent),
    ("Memory", |it| whole(it.memory_bytes), bytes),
    ("Disk read", |it| whole(it.disk_read_bytes_s), rate),
    ("Disk written", |it| whole(it.disk_written_bytes_s), rate),
    (
        "Network received",
        |it| whole(it.network_received_bytes_s),
        rate,
    ),
    ("Network sent", |it| whole(it.network_sent_bytes_s), rate),
];

const NODE: [Measure<NodeSample>; 6] = [
    ("CPU use", |it| Some(it.cpu_use), percent),
    ("CPU wait", |it| Some(it.cpu_wait), percent),
    ("Memory used", |it| whole(it.memory_used_bytes), bytes),
    ("Memory total", |it| whole(it.memory_total_bytes), bytes),
    (
        "Network received",
        |it| whole(it.network_received_bytes_s),
        rate,
    ),
    ("Network sent", |it| whole(it.network_sent_bytes_s), rate),
];

const VOLUME: [Measure<VolumeSample>; 8] = [
    ("Space used", |it| whole(it.used_bytes), bytes),
    ("Size", |it| whole(it.size_bytes), bytes),
    ("Read", |it| whole(it.read_bytes_s), rate),
    ("Written", |it| whole(it.written_bytes_s), rate),
    ("Read IOPS", |it| Some(it.read_iops), number),
    ("Write IOPS", |it| Some(it.write_iops), number),
    ("Read latency", |it| whole(it.read_latency_us?), micros),
    ("Write latency", |it| whole(it.write_latency_us?), micros),
];

fn whole(value: u64) -> Option<f64> {
    Some(value as f64)
}

fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

fn number(value: f64) -> String {
    format!("{value:.1}")
}

fn bytes(value: f64) -> String {
    output::bytes(value as u64)
}

fn rate(value: f64) -> String {
    format!("{}/s", bytes(value))
}

fn micros(value: f64) -> String {
    output::micros(value as u64)
}

pub(crate) async fn run(c: &Context, args: Args) -> Result<ExitCode, CliError> {
    let (kind, name) = (args.object.split_once('/')).unwrap_or(("vm", args.object.as_str()));
    let (name, range_s) = (name.to_owned(), args.range);
    match kind {
        "vm" => {
            let request = VmHistoryRequest { name, range_s };
            let reply = c.connect().await?.history.vm_history(request).await?;
            let it = reply.get_ref();
            c.print(it, table(&it.samples, |it| it.at_ms, it.step_s, &VM))
        }
        "node" => {
            let request = NodeHistoryRequest { name, range_s };
            let reply = c.connect().await?.history.node_history(request).await?;
            let it = reply.get_ref();
            c.print(it, table(&it.samples, |it| it.at_ms, it.step_s, &NODE))
        }
        "volume" => {
            let request = VolumeHistoryRequest { name, range_s };
            let reply = c.connect().await?.history.volume_history(request).await?;
            let it = reply.get_ref();
            c.print(it, table(&it.samples, |it| it.at_ms, it.step_s, &VOLUME))
        }
        _ => Err(CliError::local(
            "name the object as vm/NAME, node/NAME or volume/NAME",
        )),
    }
}

fn table<S>(samples: &[S], at_ms: fn(&S) -> u64, step_s: u32, measures: &[Measure<S>]) -> String {
    let (Some(first), Some(last)) = (samples.first(), samples.last()) else {
        return "There are no samples in this period.".to_owned();
    };
    let step_ms = u64::from(step_s.max(1)) * 1_000;
    let slot = |it: &S| (at_ms(it) / step_ms).saturating_sub(at_ms(first) / step_ms) as usize;
    let row = |(title, value, format): &Measure<S>| {
        let points = samples.iter().filter_map(|it| Some((slot(it), value(it)?)));
        let points: Vec<(usize, f64)> = points.collect();
        let values = || points.iter().map(|it| it.1);
        let mean = values().sum::<f64>() / points.len() as f64;
        let figures = [values().next_back(), Some(mean), values().reduce(f64::max)];
        let figures = figures.map(|it| it.filter(|it| it.is_finite()).map(*format));
        let mut row = vec![(*title).to_owned()];
        row.extend(figures.map(Option::unwrap_or_default));
        row.push(graph(&points, slot(last) + 1));
        row
    };
    let header = ["MEASURE", "LAST", "MEAN", "PEAK", "GRAPH"];
    format!(
        "{} to {}, one sample every {}\n{}",
        proto::instant::utc(at_ms(first)),
        proto::instant::utc(at_ms(last)),
        match step_s {
            0..60 => format!("{step_s} s"),
            _ => format!("{} min", step_s / 60),
        },
        output::table_string(&header, measures.iter().map(row).collect())
    )
}

/// Draws the highest value in each column, from zero to the peak. A column without a sample is a dot.
fn graph(points: &[(usize, f64)], slots: usize) -> String {
    let width = slots.min(COLUMNS);
    let mut columns: Vec<Option<f64>> = vec![None; width];
    for (slot, value) in points {
        if let Some(column) = columns.get_mut(slot * width / slots) {
            *column = Some(column.map_or(*value, |known| known.max(*value)));
        }
    }
    let peak = points
        .iter()
        .map(|it| it.1)
        .fold(f64::MIN_POSITIVE, f64::max);
    let bar = |value: f64| BARS[(value / peak * 7.0).round() as usize];
    columns.into_iter().map(|it| it.map_or('·', bar)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_graph_shows_peaks_and_gaps() {
        assert_eq!(graph(&[(0, 0.0), (1, 3.0), (3, 7.0)], 4), "▁▄·█");
        let spike = Vec::from_iter((0..744).map(|slot| (slot, f64::from(u8::from(slot == 743)))));
        assert_eq!(graph(&spike, 744), "▁".repeat(COLUMNS - 1) + "█");
    }
}
