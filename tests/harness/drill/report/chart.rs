//! Draws throughput, latency and faults over one time axis, as SVG.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;
use std::time::Duration;

use crate::load::PROBE;
use crate::schedule::Kind;
use crate::timeline::{Record, Sample};

const WIDTH: f64 = 1000.0;
const PLOT_HEIGHT: f64 = 130.0;
const LANE_HEIGHT: f64 = 18.0;
/// In a longer drill, a point of a curve covers several seconds.
const MAX_POINTS: u64 = 400;

pub(super) fn draw(record: &Record, kinds: &BTreeSet<Kind>, end: Duration) -> String {
    let step = end.as_secs() / MAX_POINTS + 1;
    let mut points = vec![Vec::<&Sample>::new(); (end.as_secs() / step + 1) as usize];
    record.samples.iter().for_each(|sample| points[(sample.end.as_secs() / step) as usize].push(sample));
    let mut chart = Chart { seconds: step * points.len() as u64, y: 0.0, svg: String::new() };

    let top = (points.iter().map(Vec::len).max().unwrap_or(0) as u64 / step + 1).next_multiple_of(40);
    let labels = [0, 1, 2, 3, 4].map(|quarter| quarter * top / 4);
    chart.plot(
        "Operations per second: <tspan class=blue>done</tspan>, <tspan class=red>failed</tspan>",
        labels,
    );
    for (colour, ok) in [("red", false), ("blue", true)] {
        let counts = points.iter().map(|samples| samples.iter().filter(|sample| sample.ok == ok).count());
        chart.curve(colour, counts.map(|count| Some(count as f64 / (step * top) as f64)));
    }

    let labels = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"];
    chart.plot(
        "Latency of an add: <tspan class=blue>median</tspan>, <tspan class=amber>maximum</tspan>",
        labels,
    );
    for samples in &mut points {
        samples.retain(|sample| sample.load == PROBE && sample.ok);
        samples.sort_by_key(|add| add.end - add.begin);
    }
    let height = |add: &&Sample| ((add.end - add.begin).as_secs_f64() * 1e3).log10() / 4.0;
    chart.curve("amber", points.iter().map(|adds| adds.last().map(height)));
    chart.curve("blue", points.iter().map(|adds| adds.get(adds.len() / 2).map(height)));

    chart.heading("Faults");
    for kind in kinds {
        let spans = record.spans.iter().filter(|span| span.kind == *kind);
        chart.lane(kind, "blue", spans.map(|span| (span.begin..span.end.min(end), span)));
    }
    chart.lane("stalls of the host", "grey", record.stalls.iter().map(|time| (time.clone(), "stall")));
    chart.lane("violations", "red", record.violations.iter().map(|it| (it.at..it.at, it.rule)));
    chart.finish()
}

/// Grows downwards. `y` is the base line of its last part.
struct Chart {
    seconds: u64,
    y: f64,
    svg: String,
}

impl Chart {
    fn x(&self, at: Duration) -> f64 {
        WIDTH * at.as_secs_f64() / self.seconds as f64
    }

    fn heading(&mut self, markup: &str) {
        self.svg += &format!("<text class=heading y={}>{markup}</text>\n", self.y + 30.0);
        self.y += 45.0;
    }

    fn rule(&mut self, y: f64, label: impl Display) {
        self.svg += &format!("<path class=grid d='M0 {y}H{WIDTH}'/><text x=-8 y={y}>{label}</text>\n");
    }

    fn plot(&mut self, heading: &str, labels: [impl Display; 5]) {
        self.heading(heading);
        self.y += PLOT_HEIGHT;
        for (quarter, label) in labels.iter().enumerate() {
            self.rule(self.y - PLOT_HEIGHT * quarter as f64 / 4.0, label);
        }
    }

    /// The heights go from 0 to 1. `None` leaves a gap.
    fn curve(&mut self, colour: &str, heights: impl ExactSizeIterator<Item = Option<f64>>) {
        let (step, mut path, mut pen) = (WIDTH / heights.len() as f64, String::new(), 'M');
        for (n, height) in heights.enumerate() {
            let y = height.map(|height| self.y - PLOT_HEIGHT * height.clamp(0.0, 1.0));
            path.extend(y.map(|y| format!("{pen}{:.1} {y:.1}h0", (n as f64 + 0.5) * step)));
            pen = if y.is_some() { 'L' } else { 'M' };
        }
        self.svg += &format!("<path class={colour} d='{path}'/>\n");
    }

    fn lane(
        &mut self,
        label: impl Display,
        colour: &str,
        bars: impl Iterator<Item = (Range<Duration>, impl Display)>,
    ) {
        self.rule(self.y + 6.0, label);
        for (time, title) in bars {
            let (x, y) = (self.x(time.start), self.y);
            let place = format!("x={x:.1} y={y} width={:.1} height=12", (self.x(time.end) - x).max(2.0));
            self.svg += &format!("<rect class={colour} {place}><title>{title}: {time:.1?}</title></rect>\n");
        }
        self.y += LANE_HEIGHT;
    }

    /// Adds the time axis, in seconds as in the drill's output.
    fn finish(self) -> String {
        let step = (self.seconds / 12 + 1).next_multiple_of(if self.seconds < 720 { 10 } else { 100 });
        let axis = String::from_iter((0..=self.seconds).step_by(step as usize).map(|at| {
            let (x, y) = (self.x(Duration::from_secs(at)), self.y);
            format!("<path class=grid d='M{x:.1} 45V{y}'/><text x={x:.1} y={y} dx=14 dy=12>{at} s</text>\n")
        }));
        format!("<svg viewBox='-140 0 {} {}'>\n{axis}{}</svg>", WIDTH + 160.0, self.y + 24.0, self.svg)
    }
}
