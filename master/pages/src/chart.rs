//! Small charts of the last half hour, drawn on the server.
//!
//! The picture is stretched to the width of its panel, and lines keep theirs. Words stand beside it, where they are not stretched.

use crate::model::Millis;
use crate::text::{self, short_clock};

/// The size of the picture, in its own units.
const SIZE: (f64, f64) = (600.0, 100.0);
const SHOWN: Millis = 30 * 60_000;
/// Over a longer silence no line is drawn.
const GAP: Millis = 3 * 60_000;
/// The looks of the lines, the first with a filled ground.
const CLASSES: [&str; 3] = ["v", "v two", "v three"];

/// What the values are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Plain numbers.
    Number,
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
    /// Percent.
    Percent,
}

/// The heights that a chart may have in seconds. Half of each is a good number, too.
const SECONDS: [f64; 14] = [
    1.0, 2.0, 4.0, 10.0, 20.0, 60.0, 120.0, 240.0, 600.0, 1200.0, 3600.0, 7200.0, 14_400.0, 86_400.0,
];

impl Unit {
    /// The height of a chart with room for a value.
    fn top(self, value: f64) -> f64 {
        match self {
            Self::Bytes => value.max(1_048_576.0).log2().ceil().exp2(),
            Self::Seconds if value <= SECONDS[SECONDS.len() - 1] => {
                SECONDS.into_iter().find(|top| value <= *top).unwrap_or(value)
            }
            _ => {
                let ten = value.max(0.1).log10().floor();
                let ten = 10_f64.powf(ten);
                let steps = [1.0, 2.0, 4.0, 6.0, 8.0].map(|step| step * ten);
                steps
                    .into_iter()
                    .find(|top| value <= top * 1.000_001)
                    .unwrap_or(10.0 * ten)
            }
        }
    }

    /// A value in words.
    pub fn write(self, value: f64) -> String {
        match self {
            Self::Number => text::amount((value * 1000.0).round() as u64),
            Self::Bytes => text::bytes(value as u64),
            Self::Seconds => text::span((value * 1000.0) as i64),
            Self::Percent => format!("{} %", text::amount((value * 10.0).round() as u64 * 100)),
        }
    }
}

/// A line of values over time.
#[derive(Debug, Clone)]
pub struct Line {
    name: &'static str,
    points: Vec<(Millis, f64)>,
}

impl Line {
    /// A line; its points are oldest first.
    pub fn new(name: &'static str, points: impl IntoIterator<Item = (Millis, f64)>) -> Self {
        let points = points.into_iter().filter(|(_, value)| value.is_finite());
        Self {
            name,
            points: points.collect(),
        }
    }
}

/// A line that is drawn.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Drawn {
    /// What it is.
    pub name: String,
    /// Its class in the style sheet.
    pub class: &'static str,
    /// Its path.
    pub path: String,
    /// The ground below it; nothing where there are several.
    pub ground: String,
}

/// A chart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chart {
    /// The values at its top, its middle and its foot.
    pub values: [String; 3],
    /// The times at its beginning, its middle and its end.
    pub times: [String; 3],
    /// The lines.
    pub lines: Vec<Drawn>,
    /// The same in words.
    pub label: String,
}

impl Chart {
    /// A chart of lines; `held` is a line at one height. None where there is too little to draw.
    pub fn of(lines: Vec<Line>, held: Option<f64>, unit: Unit, now: Millis) -> Option<Self> {
        let all = || lines.iter().flat_map(|line| &line.points);
        // The time at the end is that of the last point, so that an open page changes with the points and not with each second.
        let end = all().map(|(at, _)| *at).max()?;
        let begin = end - SHOWN;
        let most = all().map(|(_, value)| *value).fold(held.unwrap_or_default(), f64::max);
        if lines.iter().all(|line| line.points.len() < 2) {
            return None;
        }
        let top = unit.top(most);
        let height = |value: f64| SIZE.1 * (1.0 - (value / top).clamp(0.0, 1.0));
        let place = |(at, value): &(Millis, f64)| {
            let x = SIZE.0 * (at - begin) as f64 / SHOWN as f64;
            (x, height(*value))
        };
        let draw = |(index, line): (usize, &Line)| {
            let (mut path, mut ground) = (String::new(), String::new());
            let shown: Vec<_> = line.points.iter().filter(|(at, _)| *at >= begin).copied().collect();
            for piece in shown.chunk_by(|one, next| next.0 - one.0 <= GAP) {
                let places: Vec<String> = piece.iter().map(place).map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
                let places = places.join("L");
                path += &format!("M{places}");
                let ends = piece.first().zip(piece.last());
                if let Some((first, last)) = ends.filter(|_| lines.len() == 1) {
                    ground += &format!("M{places}L{:.1} 100L{:.1} 100z", place(last).0, place(first).0);
                }
            }
            Drawn {
                name: line.name.to_owned(),
                class: CLASSES[index.min(CLASSES.len() - 1)],
                path,
                ground,
            }
        };
        let mut drawn: Vec<Drawn> = lines.iter().enumerate().map(draw).collect();
        let said = lines.iter().filter_map(|line| {
            let last = line.points.last()?.1;
            let most = line.points.iter().map(|(_, value)| *value).fold(0.0, f64::max);
            Some(format!(
                "{} {} now, {} at most",
                line.name,
                unit.write(last),
                unit.write(most)
            ))
        });
        let mut label: Vec<String> = said.collect();
        if let Some(held) = held.filter(|held| *held > 0.0) {
            label.push(format!("{} held", unit.write(held)));
            drawn.push(Drawn {
                name: "held".to_owned(),
                class: "held",
                path: format!("M0 {:.1}H600", height(held)),
                ground: String::new(),
            });
        }
        Some(Self {
            values: [top, top / 2.0, 0.0].map(|value| match value {
                0.0 => "0".to_owned(),
                value => unit.write(value),
            }),
            times: [begin, begin + SHOWN / 2, end].map(|at| short_clock(at, now)),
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
        let top = |unit: Unit, value| unit.write(unit.top(value));
        assert_eq!(top(Unit::Number, 0.0), "0.1");
        assert_eq!(top(Unit::Number, 0.37), "0.4");
        assert_eq!(top(Unit::Number, 225_420.0), "400,000");
        assert_eq!(top(Unit::Percent, 11.0), "20 %");
        assert_eq!(top(Unit::Bytes, 3e9), "4 GiB");
        assert_eq!(top(Unit::Seconds, 252.0), "10 min");
        assert_eq!(top(Unit::Seconds, 0.34), "1 s");
    }

    #[test]
    fn a_line_breaks_where_nobody_measured() {
        let points = [0, 1, 2, 10, 11].map(|minute| (minute * MINUTE, 1.0));
        let chart = Chart::of(vec![Line::new("in use", points)], Some(2.0), Unit::Number, 12 * MINUTE).unwrap();
        let [line, held] = &chart.lines[..] else {
            panic!("{chart:?}")
        };
        assert_eq!(line.path, "M380.0 50.0L400.0 50.0L420.0 50.0M580.0 50.0L600.0 50.0");
        assert!(line.ground.ends_with("L600.0 100L580.0 100z"), "{}", line.ground);
        assert_eq!((held.class, held.path.as_str()), ("held", "M0 0.0H600"));
        assert_eq!(chart.values, ["2", "1", "0"]);
        assert_eq!(chart.label, "The last 30 minutes: in use 1 now, 1 at most; 2 held");
    }

    #[test]
    fn one_point_is_no_chart() {
        let one = || vec![Line::new("in use", [(0, 1.0)])];
        assert_eq!(Chart::of(one(), None, Unit::Number, 0), None);
        assert_eq!(Chart::of(Vec::new(), None, Unit::Number, 0), None);
    }
}
