//! The agent map: one tile for each agent, grouped by zone and rack, and coloured by allocation.
//!
//! In a small cluster each tile is a link. In a large one, all tiles of a colour form one SVG path for fast rendering,
//! and links lead to racks.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::links;
use crate::model::{Agent, AgentState, Model};
use crate::state_labels::Shape;
use crate::text::{count, name, percent, share, things};

/// With more agents, tiles have no links.
const LINKED_MAX: usize = 600;
/// The width that all zones share, in pixels.
const WIDTH: u32 = 1130;
/// The gap between zones.
const BETWEEN: u32 = 24;
/// The size and the gap of rack tiles on narrow screens.
const NARROW: (u32, u32) = (21, 3);
const NARROW_WIDTH: u32 = 333;

/// The agent map.
#[derive(Debug, Clone, Default)]
pub struct Map {
    /// Its zones.
    pub zones: Vec<Zone>,
    /// The legend entries for agents that have a state symbol instead of a colour.
    pub marks: Vec<LegendEntry>,
}

/// A legend entry.
#[derive(Debug, Clone)]
pub struct LegendEntry {
    /// The symbol.
    pub shape: Shape,
    /// Its meaning, with a count.
    pub text: String,
    /// The URL of the matching agents.
    pub href: &'static str,
}

/// The agents of a zone.
#[derive(Debug, Clone, Default)]
pub struct Zone {
    /// Its name; empty if agents have no zones.
    pub name: String,
    /// How many agents and racks it has.
    pub note: String,
    /// The accessible description.
    pub label: String,
    /// Its size.
    pub size: (u32, u32),
    /// The tiles without links, by colour.
    pub paths: Vec<Path>,
    /// The linked tiles: agents, or whole racks.
    pub tiles: Vec<Tile>,
    /// One tile for each rack, for narrow screens.
    pub racks: Vec<Path>,
    /// The size of the narrow map.
    pub narrow_size: (u32, u32),
}

/// Shapes of one colour.
#[derive(Debug, Clone)]
pub struct Path {
    /// The CSS class of the colour.
    pub class: &'static str,
    /// The SVG path.
    pub shapes: String,
}

/// A shape with a link.
#[derive(Debug, Clone)]
pub struct Tile {
    /// The link target.
    pub href: String,
    /// The tooltip.
    pub title: String,
    /// The CSS class of its colour.
    pub class: &'static str,
    /// The SVG path.
    pub shape: String,
}

/// The size and spacing of tiles.
#[derive(Debug, Clone, Copy)]
struct Scale {
    tile: u32,
    gap: u32,
    rack_gap: u32,
}

impl Scale {
    fn of(agents: usize) -> Self {
        let (tile, gap) = match agents {
            0..=60 => (36, 5),
            61..=240 => (16, 3),
            241..=LINKED_MAX => (14, 2),
            601..=2500 => (7, 2),
            _ => (4, 1),
        };
        Self {
            tile,
            gap,
            rack_gap: (2 * tile + gap).min(14),
        }
    }

    fn pitch(self) -> u32 {
        self.tile + self.gap
    }
}

/// The CSS classes from empty to fully allocated.
const LEVELS: [&str; 5] = ["l0", "l1", "l2", "l3", "l4"];

/// Returns the CSS class of a tile.
fn class(agent: &Agent, kind: &str) -> &'static str {
    match agent.state {
        AgentState::Unreachable | AgentState::Disconnected => "lbad",
        AgentState::Draining | AgentState::Drained | AgentState::DiskFull => "lwarn",
        AgentState::Deactivated => "loff",
        AgentState::Recovered => "lpale",
        AgentState::Active => level(share(agent.allocated.get(kind), agent.total.get(kind))),
    }
}

fn level(thousandths: u64) -> &'static str {
    let index = usize::try_from(thousandths / 200).unwrap_or(usize::MAX);
    LEVELS[index.min(LEVELS.len() - 1)]
}

/// Returns the SVG path of a tile at a position.
fn shape(class: &str, (x, y): (u32, u32), size: u32) -> String {
    match class {
        // Slightly oversized, so that a few failed agents stand out among many.
        "lbad" => {
            let half = f64::from(size) / 2.0 + if size < 8 { 2.5 } else { 1.0 };
            let (x, y) = (
                f64::from(x) + f64::from(size) / 2.0,
                f64::from(y) + f64::from(size) / 2.0 - half,
            );
            format!("M{x} {y}l{half} {half}-{half} {half}-{half}-{half}z")
        }
        "lwarn" => format!(
            "M{} {y}l{} {size}H{x}z",
            f64::from(x) + f64::from(size) / 2.0,
            f64::from(size) / 2.0
        ),
        "loff" => {
            let inner = size - 1;
            format!("M{x}.5 {y}.5h{inner}v{inner}h-{inner}z")
        }
        _ if size > 10 => {
            // Rounded corners, which are invisible on small tiles.
            let side = size - 4;
            format!(
                "M{} {y}h{side}q2 0 2 2v{side}q0 2-2 2h-{side}q-2 0-2-2v-{side}q0-2 2-2z",
                x + 2
            )
        }
        _ => format!("M{x} {y}h{size}v{size}h-{size}z"),
    }
}

/// The small tiles of one colour. Relative coordinates make the path repetitive, so it compresses well.
#[derive(Default)]
struct TilePath {
    shapes: String,
    /// The position of the previous tile.
    pen: (u32, u32),
}

impl TilePath {
    fn add(&mut self, class: &str, at: (u32, u32), size: u32) {
        if matches!(class, "lbad" | "lwarn" | "loff") {
            self.shapes += &shape(class, at, size);
            return;
        }
        let from = std::mem::replace(&mut self.pen, at);
        let (right, down) = (i64::from(at.0) - i64::from(from.0), i64::from(at.1) - i64::from(from.1));
        // Writing to a `String` cannot fail.
        let _ = write!(self.shapes, "m{right} {down}h{size}v{size}h-{size}z");
    }
}

impl Map {
    /// Draws the agents, coloured by one resource. Agents that are not `wanted` are dimmed.
    pub fn of(model: &Model, kind: &str, wanted: impl Fn(&Agent) -> bool) -> Self {
        let mut zones: BTreeMap<&str, BTreeMap<&str, Vec<&Agent>>> = BTreeMap::new();
        for agent in &model.agents {
            zones
                .entry(agent.zone())
                .or_default()
                .entry(agent.rack())
                .or_default()
                .push(agent);
        }
        let scale = Scale::of(model.agents.len());
        let number = u32::try_from(zones.len()).unwrap_or(1).clamp(1, 4);
        let width = (WIDTH - BETWEEN * (number - 1)) / number;
        let is_linked = model.agents.len() <= LINKED_MAX;
        let drawn = zones.into_iter().map(|(zone, mut racks)| {
            for agents in racks.values_mut() {
                agents.sort_unstable_by(|one, other| (&one.host, &one.id).cmp(&(&other.host, &other.id)));
            }
            let drawing = Drawing {
                kind,
                scale,
                width,
                is_linked,
                wanted: &wanted,
            };
            drawing.zone(zone, &racks)
        });
        Self {
            zones: drawn.collect(),
            marks: marks(model),
        }
    }
}

fn marks(model: &Model) -> Vec<LegendEntry> {
    let of = |states: &[AgentState]| states.iter().map(|state| model.count_agents(*state)).sum::<u64>();
    let marks = [
        (
            of(&[AgentState::Unreachable, AgentState::Disconnected]),
            Shape::Bad,
            ["does not answer", "do not answer"],
            "/ui/agents?state=silent",
        ),
        (
            of(&[AgentState::Draining, AgentState::Drained]),
            Shape::Warn,
            ["drained"; 2],
            "/ui/agents?state=draining",
        ),
        (
            of(&[AgentState::Deactivated]),
            Shape::Away,
            ["deactivated"; 2],
            "/ui/agents?state=deactivated",
        ),
    ];
    let there = marks.into_iter().filter(|(number, ..)| *number > 0);
    let mark = |(number, shape, words, href): (u64, Shape, [&str; 2], &'static str)| {
        let words = words[usize::from(number != 1)];
        LegendEntry {
            shape,
            text: format!("{} {words}", count(number)),
            href,
        }
    };
    there.map(mark).collect()
}

struct Drawing<'a, F> {
    kind: &'a str,
    scale: Scale,
    width: u32,
    is_linked: bool,
    wanted: &'a F,
}

impl<F: Fn(&Agent) -> bool> Drawing<'_, F> {
    fn zone(&self, zone: &str, racks: &BTreeMap<&str, Vec<&Agent>>) -> Zone {
        let Scale { tile, gap, rack_gap } = self.scale;
        let pitch = self.scale.pitch();
        let agents: usize = racks.values().map(Vec::len).sum();
        let largest = racks.values().map(Vec::len).max().unwrap_or(1);
        let fitting = (self.width + gap) / pitch;
        // Draw racks taller than wide.
        let columns = match racks.len() {
            1 => fitting.min(u32::try_from(agents).unwrap_or(u32::MAX)),
            _ => ((largest as f64 * 0.625).sqrt().ceil() as u32).clamp(1, fitting),
        };
        let rows = u32::try_from(largest).unwrap_or(1).div_ceil(columns);
        let (rack_width, rack_height) = (columns * pitch - gap, rows * pitch - gap);
        let beside = ((self.width + rack_gap) / (rack_width + rack_gap)).max(1);
        let mut paths: BTreeMap<&'static str, TilePath> = BTreeMap::new();
        let mut narrow: BTreeMap<&'static str, String> = BTreeMap::new();
        let mut tiles = Vec::new();
        for (index, (rack, agents)) in (0_u32..).zip(racks) {
            let left = index % beside * (rack_width + rack_gap);
            let top = index / beside * (rack_height + rack_gap);
            for (place, agent) in (0_u32..).zip(agents) {
                let at = (left + place % columns * pitch, top + place / columns * pitch);
                let class = if (self.wanted)(agent) {
                    class(agent, self.kind)
                } else {
                    "lpale"
                };
                if self.is_linked {
                    tiles.push(Tile {
                        href: links::agent(&agent.id),
                        title: self.title(agent),
                        class,
                        shape: shape(class, at, tile),
                    });
                } else {
                    paths.entry(class).or_default().add(class, at, tile);
                }
            }
            if !self.is_linked {
                let rows = u32::try_from(agents.len()).unwrap_or(1).div_ceil(columns);
                let (width, height) = (rack_width + gap, rows * pitch);
                let mut shape = String::new();
                // Writing to a `String` cannot fail.
                let _ = write!(shape, "M{left} {top}h{width}v{height}h-{width}z");
                tiles.push(Tile {
                    href: rack_page(zone, rack),
                    title: self.rack_title(rack, agents),
                    class: "over",
                    shape,
                });
                self.narrow_rack(index, agents, &mut narrow);
            }
        }
        let number = u32::try_from(racks.len()).unwrap_or(1);
        let racks_note = match racks.len() {
            0 | 1 => String::new(),
            racks => format!(", {}", things(racks as u64, "rack")),
        };
        let note = format!("{}{racks_note}", things(agents as u64, "agent"));
        let narrow_beside = (NARROW_WIDTH + NARROW.1) / (NARROW.0 + NARROW.1);
        let path = |(class, shapes)| Path { class, shapes };
        Zone {
            name: if zone.is_empty() {
                String::new()
            } else {
                format!("Zone {}", name(zone))
            },
            label: format!("{note}, coloured by allocated {}", crate::roles::words(self.kind)),
            note,
            size: (
                number.min(beside) * (rack_width + rack_gap) - rack_gap,
                number.div_ceil(beside) * (rack_height + rack_gap) - rack_gap,
            ),
            paths: (paths.into_iter())
                .map(|(class, outline)| path((class, outline.shapes)))
                .collect(),
            tiles,
            racks: narrow.into_iter().map(path).collect(),
            narrow_size: (NARROW_WIDTH, number.div_ceil(narrow_beside) * (NARROW.0 + NARROW.1)),
        }
    }

    /// Draws a rack as one tile.
    fn narrow_rack(&self, index: u32, agents: &[&Agent], narrow: &mut BTreeMap<&'static str, String>) {
        let (side, gap) = NARROW;
        let beside = (NARROW_WIDTH + gap) / (side + gap);
        let at = (index % beside * (side + gap), index / beside * (side + gap));
        let is_any = |state: AgentState| agents.iter().any(|agent| agent.state == state);
        let (allocated, total) = agents.iter().fold((0, 0), |(allocated, total), agent| {
            (
                allocated + agent.allocated.get(self.kind),
                total + agent.total.get(self.kind),
            )
        });
        let level = level(share(allocated, total));
        *narrow.entry(level).or_default() += &shape(level, at, side);
        let mark = if is_any(AgentState::Unreachable) || is_any(AgentState::Disconnected) {
            "lbad"
        } else if is_any(AgentState::Draining) {
            "lwarn"
        } else {
            return;
        };
        *narrow.entry(mark).or_default() += &shape(mark, (at.0 + 5, at.1 + 5), side - 10);
    }

    fn title(&self, agent: &Agent) -> String {
        let host = name(&agent.host);
        match agent.state {
            AgentState::Active => {
                let taken = share(agent.allocated.get(self.kind), agent.total.get(self.kind));
                let kind = crate::roles::words(self.kind);
                format!(
                    "{host}: {} % of its {kind} allocated, {}",
                    percent(taken),
                    things(agent.tasks, "task")
                )
            }
            state => format!("{host}: {}", crate::state_labels::agent(state).1),
        }
    }

    fn rack_title(&self, rack: &str, agents: &[&Agent]) -> String {
        let silent = agents
            .iter()
            .filter(|agent| matches!(agent.state, AgentState::Unreachable | AgentState::Disconnected))
            .count() as u64;
        let silent = match silent {
            0 => String::new(),
            silent => format!(", {} of them unresponsive", count(silent)),
        };
        let rack = if rack.is_empty() {
            "No rack".to_owned()
        } else {
            format!("Rack {}", name(rack))
        };
        format!("{rack}: {}{silent}", things(agents.len() as u64, "agent"))
    }
}

fn rack_page(zone: &str, rack: &str) -> String {
    crate::query::Query::read("/ui/agents", "").with(&[("zone", zone), ("rack", rack)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Amounts;

    fn agents(number: usize) -> Model {
        let agent = |index: usize| Agent {
            id: format!("a{index}"),
            host: format!("host-{index}"),
            state: if index == 3 {
                AgentState::Unreachable
            } else {
                AgentState::Active
            },
            total: Amounts {
                cpus: 4,
                ..Amounts::default()
            },
            allocated: Amounts {
                cpus: index as u64 % 5,
                ..Amounts::default()
            },
            attributes: [
                ("zone".into(), format!("z{}", index % 3)),
                ("rack".into(), format!("r{}", index % 250)),
            ]
            .into(),
            ..Agent::default()
        };
        Model {
            agents: (0..number).map(agent).collect(),
            ..Model::default()
        }
    }

    #[test]
    fn few_agents_have_links_and_many_have_few_elements() {
        let few = Map::of(&agents(12), "cpus", |_| true);
        assert_eq!(
            (few.zones.len(), few.zones[0].tiles.len(), few.zones[0].paths.len()),
            (3, 4, 0)
        );
        assert_eq!(few.zones[0].tiles.iter().filter(|tile| tile.class == "lbad").count(), 1);
        let many = Map::of(&agents(10_000), "cpus", |_| true);
        let elements: usize = many.zones.iter().map(|zone| zone.paths.len() + zone.tiles.len()).sum();
        assert!(elements < 800, "{elements} elements");
        let bytes: usize = many
            .zones
            .iter()
            .flat_map(|zone| &zone.paths)
            .map(|path| path.shapes.len())
            .sum();
        assert!(bytes < 200_000, "{bytes} bytes");
        for zone in &many.zones {
            assert!(zone.size.0 <= WIDTH / 3 && zone.size.1 < 800, "{:?}", zone.size);
        }
    }

    #[test]
    fn a_small_tile_is_placed_from_the_one_before_it() {
        let mut outline = TilePath::default();
        for at in [(10, 5), (15, 5), (0, 10)] {
            outline.add("l2", at, 4);
        }
        assert_eq!(outline.shapes, "m10 5h4v4h-4zm5 0h4v4h-4zm-15 5h4v4h-4z");
    }

    #[test]
    fn an_empty_cluster_has_an_empty_map() {
        assert!(Map::of(&Model::default(), "cpus", |_| true).zones.is_empty());
    }
}
