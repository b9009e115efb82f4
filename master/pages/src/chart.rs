//! Server-rendered SVG line charts of the last 30 minutes.
//!
//! The SVG is stretched to its panel's width, with constant stroke widths. Labels are outside it, so they are not
//! distorted.

use crate::model::Millis;
use crate::text::{self, short_clock};

/// The size of the SVG view box.
const SIZE: (f64, f64) = (600.0, 100.0);
const WINDOW: Millis = 30 * 60_000;
/// A longer gap between points breaks the line.
const GAP_MAX: Millis = 3 * 60_000;
/// The CSS classes of the lines.
const CLASSES: [&str; 3] = ["v", "v two", "v three"];

/// The unit of a chart's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Number,
    Bytes,
    Seconds,
    Percent,
}

/// The possible axis maxima for seconds. Half of each is a round number too, for the middle label.
const AXIS_SECONDS: [f64; 14] = [
    1.0, 2.0, 4.0, 10.0, 20.0, 60.0, 120.0, 240.0, 600.0, 1200.0, 3600.0, 7200.0, 14_400.0, 86_400.0,
];

impl Unit {
    /// Returns a round axis maximum that is at least `value`.
    fn axis_max(self, value: f64) -> f64 {
        match self {
            Self::Bytes => value.max(1_048_576.0).log2().ceil().exp2(),
            Self::Seconds if value <= AXIS_SECONDS[AXIS_SECONDS.len() - 1] => AXIS_SECONDS
                .into_iter()
                .find(|axis_max| value <= *axis_max)
                .unwrap_or(value),
            _ => {
                let magnitude = value.max(0.1).log10().floor();
                let magnitude = 10_f64.powf(magnitude);
                let steps = [1.0, 2.0, 4.0, 6.0, 8.0].map(|step| step * magnitude);
                steps
                    .into_iter()
                    .find(|axis_max| value <= axis_max * 1.000_001)
                    .unwrap_or(10.0 * magnitude)
            }
        }
    }

    /// Formats a value.
    pub fn format(self, value: f64) -> String {
        match self {
            Self::Number => text::amount((value * 1000.0).round() as u64),
            Self::Bytes => text::bytes(value as u64),
            Self::Seconds => text::duration((value * 1000.0) as i64),
            Self::Percent => format!("{} %", text::amount((value * 10.0).round() as u64 * 100)),
        }
    }
}

/// A time series.
#[derive(Debug, Clone)]
pub struct Line {
    name: &'static str,
    points: Vec<(Millis, f64)>,
}

impl Line {
    /// Creates a series from points in time order.
    pub fn new(name: &'static str, points: impl IntoIterator<Item = (Millis, f64)>) -> Self {
        let points = points.into_iter().filter(|(_, value)| value.is_finite());
        Self {
            name,
            points: points.collect(),
        }
    }
}

/// A rendered series.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenderedLine {
    /// The legend text.
    pub name: String,
    /// The CSS class.
    pub class: &'static str,
    /// The SVG path.
    pub path: String,
    /// The SVG path of the filled area; empty if the chart has several series.
    pub area: String,
}

/// A chart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chart {
    /// The labels of the value axis: top, middle and bottom.
    pub values: [String; 3],
    /// The labels of the time axis: start, middle and end.
    pub times: [String; 3],
    pub lines: Vec<RenderedLine>,
    /// The description for screen readers.
    pub label: String,
}

impl Chart {
    /// Renders a chart, with a horizontal line at the allocation `allocated`. Returns `None` if there are too few points.
    pub fn of(lines: Vec<Line>, allocated: Option<f64>, unit: Unit, now: Millis) -> Option<Self> {
        let all_points = || lines.iter().flat_map(|line| &line.points);
        // End at the last point, so that a live page changes with new data rather than every second.
        let end = all_points().map(|(at, _)| *at).max()?;
        let start = end - WINDOW;
        let peak = all_points()
            .map(|(_, value)| *value)
            .fold(allocated.unwrap_or_default(), f64::max);
        if lines.iter().all(|line| line.points.len() < 2) {
            return None;
        }
        let axis_max = unit.axis_max(peak);
        let height = |value: f64| SIZE.1 * (1.0 - (value / axis_max).clamp(0.0, 1.0));
        let position = |(at, value): &(Millis, f64)| {
            let x = SIZE.0 * (at - start) as f64 / WINDOW as f64;
            (x, height(*value))
        };
        let draw = |(index, line): (usize, &Line)| {
            let (mut path, mut area) = (String::new(), String::new());
            let visible: Vec<_> = line.points.iter().filter(|(at, _)| *at >= start).copied().collect();
            for segment in visible.chunk_by(|previous, next| next.0 - previous.0 <= GAP_MAX) {
                let coordinates: Vec<String> = segment
                    .iter()
                    .map(position)
                    .map(|(x, y)| format!("{x:.1} {y:.1}"))
                    .collect();
                let coordinates = coordinates.join("L");
                path += &format!("M{coordinates}");
                let endpoints = segment.first().zip(segment.last());
                if let Some((first, last)) = endpoints.filter(|_| lines.len() == 1) {
                    area += &format!(
                        "M{coordinates}L{:.1} 100L{:.1} 100z",
                        position(last).0,
                        position(first).0
                    );
                }
            }
            RenderedLine {
                name: line.name.to_owned(),
                class: CLASSES[index.min(CLASSES.len() - 1)],
                path,
                area,
            }
        };
        let mut drawn: Vec<RenderedLine> = lines.iter().enumerate().map(draw).collect();
        let summaries = lines.iter().filter_map(|line| {
            let last = line.points.last()?.1;
            let peak = line.points.iter().map(|(_, value)| *value).fold(0.0, f64::max);
            Some(format!(
                "{} {} now, peak {}",
                line.name,
                unit.format(last),
                unit.format(peak)
            ))
        });
        let mut label: Vec<String> = summaries.collect();
        if let Some(allocated) = allocated.filter(|allocated| *allocated > 0.0) {
            label.push(format!("{} allocated", unit.format(allocated)));
            drawn.push(RenderedLine {
                name: "allocated".to_owned(),
                class: "held",
                path: format!("M0 {:.1}H600", height(allocated)),
                area: String::new(),
            });
        }
        Some(Self {
            values: [axis_max, axis_max / 2.0, 0.0].map(|value| match value {
                0.0 => "0".to_owned(),
                value => unit.format(value),
            }),
            times: [start, start + WINDOW / 2, end].map(|at| short_clock(at, now)),
            lines: drawn,
            label: format!("The last 30 minutes: {}", label.join("; ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Millis = 60_000;

    #[test]
    fn heights_are_good_numbers() {
        let axis_max = |unit: Unit, value| unit.format(unit.axis_max(value));
        assert_eq!(axis_max(Unit::Number, 0.0), "0.1");
        assert_eq!(axis_max(Unit::Number, 0.37), "0.4");
        assert_eq!(axis_max(Unit::Number, 225_420.0), "400,000");
        assert_eq!(axis_max(Unit::Percent, 11.0), "20 %");
        assert_eq!(axis_max(Unit::Bytes, 3e9), "4 GiB");
        assert_eq!(axis_max(Unit::Seconds, 252.0), "10 min");
        assert_eq!(axis_max(Unit::Seconds, 0.34), "1 s");
    }

    #[test]
    fn a_line_breaks_where_nobody_measured() {
        let points = [0, 1, 2, 10, 11].map(|minute| (minute * MINUTE, 1.0));
        let chart = Chart::of(vec![Line::new("in use", points)], Some(2.0), Unit::Number, 12 * MINUTE).unwrap();
        let [line, allocated] = &chart.lines[..] else {
            panic!("{chart:?}")
        };
        assert_eq!(line.path, "M380.0 50.0L400.0 50.0L420.0 50.0M580.0 50.0L600.0 50.0");
        assert!(line.area.ends_with("L600.0 100L580.0 100z"), "{}", line.area);
        assert_eq!((allocated.class, allocated.path.as_str()), ("held", "M0 0.0H600"));
        assert_eq!(chart.values, ["2", "1", "0"]);
        assert_eq!(chart.label, "The last 30 minutes: in use 1 now, peak 1; 2 allocated");
    }

    #[test]
    fn one_point_is_no_chart() {
        let previous = || vec![Line::new("in use", [(0, 1.0)])];
        assert_eq!(Chart::of(previous(), None, Unit::Number, 0), None);
        assert_eq!(Chart::of(Vec::new(), None, Unit::Number, 0), None);
    }
}
