//! The agent map: one tile for each agent, grouped by zone and rack, and coloured by allocation.
//!
//! In a small cluster each tile is a link. In a large one, all tiles of a colour form one SVG path for fast rendering,
//! and links lead to racks.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::links;
use crate::model::{Agent, AgentState, Model};
use crate::state_labels::Icon;
use crate::text::{count, name, percent, pluralize, share};

/// With more agents than this, links lead to racks instead of single agents.
const LINKED_AGENTS_MAX: usize = 600;
/// The width that all zones share, in pixels.
const WIDTH: u32 = 1130;
/// The gap between zones.
const ZONE_GAP: u32 = 24;
/// The size and the gap of rack tiles on narrow screens.
const NARROW_TILE: (u32, u32) = (21, 3);
const NARROW_WIDTH: u32 = 333;

#[derive(Debug, Clone, Default)]
pub struct Map {
    pub zones: Vec<Zone>,
    /// The legend entries for agents that have a state symbol instead of a colour.
    pub legend: Vec<LegendEntry>,
}

#[derive(Debug, Clone)]
pub struct LegendEntry {
    pub shape: Icon,
    /// Its meaning, with a count.
    pub text: String,
    /// The URL of the matching agents.
    pub href: &'static str,
}

/// The agents of a zone.
#[derive(Debug, Clone, Default)]
pub struct Zone {
    /// The zone's name; empty if agents have no zones.
    pub name: String,
    /// The text that gives the zone's numbers of agents and racks.
    pub note: String,
    /// The description for screen readers.
    pub label: String,
    pub size: (u32, u32),
    /// The tiles without links, by colour.
    pub paths: Vec<TileGroup>,
    /// The linked tiles: agents, or whole racks.
    pub tiles: Vec<Tile>,
    /// One tile for each rack, for narrow screens.
    pub racks: Vec<TileGroup>,
    /// The size of the narrow map.
    pub narrow_size: (u32, u32),
}

/// Shapes of one colour.
#[derive(Debug, Clone)]
pub struct TileGroup {
    /// The CSS class of the colour.
    pub class: &'static str,
    /// The SVG path.
    pub shapes: String,
}

/// A shape with a link.
#[derive(Debug, Clone)]
pub struct Tile {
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
struct TileScale {
    tile: u32,
    gap: u32,
    rack_gap: u32,
}

impl TileScale {
    fn new(agents: usize) -> Self {
        let (tile, gap) = match agents {
            0..=60 => (36, 5),
            61..=240 => (16, 3),
            241..=LINKED_AGENTS_MAX => (14, 2),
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
const LEVEL_CLASSES: [&str; 5] = ["l0", "l1", "l2", "l3", "l4"];

/// Returns the CSS class of a tile.
fn tile_class(agent: &Agent, kind: &str) -> &'static str {
    match agent.state {
        AgentState::Unreachable | AgentState::Disconnected => "lbad",
        AgentState::Draining | AgentState::Drained | AgentState::DiskFull => "lwarn",
        AgentState::Deactivated => "loff",
        AgentState::Recovered => "lpale",
        AgentState::Active => level_class(share(agent.allocated.get(kind), agent.total.get(kind))),
    }
}

fn level_class(thousandths: u64) -> &'static str {
    let index = usize::try_from(thousandths / 200).unwrap_or(usize::MAX);
    LEVEL_CLASSES[index.min(LEVEL_CLASSES.len() - 1)]
}

/// Returns the SVG path of a tile at a position.
fn tile_path(class: &str, (x, y): (u32, u32), size: u32) -> String {
    match class {
        // Slightly oversized, so that a few failed agents stand out among many.
        "lbad" => {
            let half = f64::from(size) / 2.0 + if size < 8 { 2.5 } else { 1.0 };
            let center = |start: u32| f64::from(start) + f64::from(size) / 2.0;
            let (x, y) = (center(x), center(y) - half);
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
    cursor: (u32, u32),
}

impl TilePath {
    fn add(&mut self, class: &str, origin: (u32, u32), size: u32) {
        if matches!(class, "lbad" | "lwarn" | "loff") {
            self.shapes += &tile_path(class, origin, size);
            return;
        }
        let from = std::mem::replace(&mut self.cursor, origin);
        let right = i64::from(origin.0) - i64::from(from.0);
        let down = i64::from(origin.1) - i64::from(from.1);
        // Writing to a `String` cannot fail.
        let _ = write!(self.shapes, "m{right} {down}h{size}v{size}h-{size}z");
    }
}

impl Map {
    /// Draws the agents, coloured by one resource. Agents that are not `is_selected` are dimmed.
    pub fn new(model: &Model, kind: &str, is_selected: impl Fn(&Agent) -> bool) -> Self {
        let mut zones: BTreeMap<&str, BTreeMap<&str, Vec<&Agent>>> = BTreeMap::new();
        for agent in &model.agents {
            let racks = zones.entry(agent.zone()).or_default();
            racks.entry(agent.rack()).or_default().push(agent);
        }
        let scale = TileScale::new(model.agents.len());
        let number = u32::try_from(zones.len()).unwrap_or(1).clamp(1, 4);
        let width = (WIDTH - ZONE_GAP * (number - 1)) / number;
        let is_linked = model.agents.len() <= LINKED_AGENTS_MAX;
        let drawn = zones.into_iter().map(|(zone, mut racks)| {
            for agents in racks.values_mut() {
                agents.sort_unstable_by(|left, right| (&left.host, &left.id).cmp(&(&right.host, &right.id)));
            }
            let renderer = Renderer {
                kind,
                scale,
                width,
                is_linked,
                is_selected: &is_selected,
            };
            renderer.zone(zone, &racks)
        });
        Self {
            zones: drawn.collect(),
            legend: legend(model),
        }
    }
}

fn legend(model: &Model) -> Vec<LegendEntry> {
    let count_in = |states: &[AgentState]| states.iter().map(|state| model.count_agents(*state)).sum::<u64>();
    let marks = [
        (
            count_in(&[AgentState::Unreachable, AgentState::Disconnected]),
            Icon::Bad,
            "unresponsive",
            "/ui/agents?state=silent",
        ),
        (
            count_in(&[AgentState::Draining, AgentState::Drained]),
            Icon::Warn,
            "draining or drained",
            "/ui/agents?state=draining",
        ),
        (
            count_in(&[AgentState::Deactivated]),
            Icon::Away,
            "deactivated",
            "/ui/agents?state=deactivated",
        ),
    ];
    let present = marks.into_iter().filter(|(number, ..)| *number > 0);
    present
        .map(|(number, shape, label, href)| LegendEntry {
            shape,
            text: format!("{} {label}", count(number)),
            href,
        })
        .collect()
}

struct Renderer<'a, F> {
    kind: &'a str,
    scale: TileScale,
    width: u32,
    is_linked: bool,
    is_selected: &'a F,
}

impl<F: Fn(&Agent) -> bool> Renderer<'_, F> {
    fn zone(&self, zone: &str, racks: &BTreeMap<&str, Vec<&Agent>>) -> Zone {
        let TileScale { tile, gap, rack_gap } = self.scale;
        let pitch = self.scale.pitch();
        let agents: usize = racks.values().map(Vec::len).sum();
        let largest_rack = racks.values().map(Vec::len).max().unwrap_or(1);
        let columns_max = (self.width + gap) / pitch;
        // Draw racks taller than wide.
        let columns = match racks.len() {
            1 => columns_max.min(u32::try_from(agents).unwrap_or(u32::MAX)),
            _ => ((largest_rack as f64 * 0.625).sqrt().ceil() as u32).clamp(1, columns_max),
        };
        let rows = u32::try_from(largest_rack).unwrap_or(1).div_ceil(columns);
        let (rack_width, rack_height) = (columns * pitch - gap, rows * pitch - gap);
        let racks_per_row = ((self.width + rack_gap) / (rack_width + rack_gap)).max(1);
        let mut paths: BTreeMap<&'static str, TilePath> = BTreeMap::new();
        let mut narrow: BTreeMap<&'static str, String> = BTreeMap::new();
        let mut tiles = Vec::new();
        for (index, (rack, agents)) in (0_u32..).zip(racks) {
            let left = index % racks_per_row * (rack_width + rack_gap);
            let top = index / racks_per_row * (rack_height + rack_gap);
            for (position, agent) in (0_u32..).zip(agents) {
                let origin = (left + position % columns * pitch, top + position / columns * pitch);
                let class = if (self.is_selected)(agent) {
                    tile_class(agent, self.kind)
                } else {
                    "lpale"
                };
                if self.is_linked {
                    tiles.push(Tile {
                        href: links::agent(&agent.id),
                        title: self.title(agent),
                        class,
                        shape: tile_path(class, origin, tile),
                    });
                } else {
                    paths.entry(class).or_default().add(class, origin, tile);
                }
            }
            if !self.is_linked {
                let rows = u32::try_from(agents.len()).unwrap_or(1).div_ceil(columns);
                let (width, height) = (rack_width + gap, rows * pitch);
                let shape = format!("M{left} {top}h{width}v{height}h-{width}z");
                tiles.push(Tile {
                    href: rack_url(zone, rack),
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
            racks => format!(", {}", pluralize(racks as u64, "rack")),
        };
        let note = format!("{}{racks_note}", pluralize(agents as u64, "agent"));
        let narrow_per_row = (NARROW_WIDTH + NARROW_TILE.1) / (NARROW_TILE.0 + NARROW_TILE.1);
        let path = |(class, shapes)| TileGroup { class, shapes };
        Zone {
            name: if zone.is_empty() {
                String::new()
            } else {
                format!("Zone {}", name(zone))
            },
            label: format!(
                "{note}, coloured by allocated {}",
                crate::roles::display_name(self.kind)
            ),
            note,
            size: (
                number.min(racks_per_row) * (rack_width + rack_gap) - rack_gap,
                number.div_ceil(racks_per_row) * (rack_height + rack_gap) - rack_gap,
            ),
            paths: (paths.into_iter())
                .map(|(class, outline)| path((class, outline.shapes)))
                .collect(),
            tiles,
            racks: narrow.into_iter().map(path).collect(),
            narrow_size: (
                NARROW_WIDTH,
                number.div_ceil(narrow_per_row) * (NARROW_TILE.0 + NARROW_TILE.1),
            ),
        }
    }

    /// Draws a rack as one tile.
    fn narrow_rack(&self, index: u32, agents: &[&Agent], narrow: &mut BTreeMap<&'static str, String>) {
        let (side, gap) = NARROW_TILE;
        let racks_per_row = (NARROW_WIDTH + gap) / (side + gap);
        let origin = (
            index % racks_per_row * (side + gap),
            index / racks_per_row * (side + gap),
        );
        let is_any = |state: AgentState| agents.iter().any(|agent| agent.state == state);
        let allocated = agents.iter().map(|agent| agent.allocated.get(self.kind)).sum();
        let total = agents.iter().map(|agent| agent.total.get(self.kind)).sum();
        let level = level_class(share(allocated, total));
        *narrow.entry(level).or_default() += &tile_path(level, origin, side);
        let marker = if is_any(AgentState::Unreachable) || is_any(AgentState::Disconnected) {
            "lbad"
        } else if is_any(AgentState::Draining) {
            "lwarn"
        } else {
            return;
        };
        *narrow.entry(marker).or_default() += &tile_path(marker, (origin.0 + 5, origin.1 + 5), side - 10);
    }

    fn title(&self, agent: &Agent) -> String {
        let host = name(&agent.host);
        match agent.state {
            AgentState::Active => {
                let allocated_share = share(agent.allocated.get(self.kind), agent.total.get(self.kind));
                let kind = crate::roles::display_name(self.kind);
                format!(
                    "{host}: {} % of its {kind} allocated, {}",
                    percent(allocated_share),
                    pluralize(agent.tasks, "task")
                )
            }
            state => format!("{host}: {}", crate::state_labels::agent(state).1),
        }
    }

    fn rack_title(&self, rack: &str, agents: &[&Agent]) -> String {
        let unresponsive = agents
            .iter()
            .filter(|agent| matches!(agent.state, AgentState::Unreachable | AgentState::Disconnected))
            .count() as u64;
        let unresponsive = match unresponsive {
            0 => String::new(),
            unresponsive => format!(", {} of them unresponsive", count(unresponsive)),
        };
        let rack = if rack.is_empty() {
            "No rack".to_owned()
        } else {
            format!("Rack {}", name(rack))
        };
        format!("{rack}: {}{unresponsive}", pluralize(agents.len() as u64, "agent"))
    }
}

fn rack_url(zone: &str, rack: &str) -> String {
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
        let few = Map::new(&agents(12), "cpus", |_| true);
        assert_eq!(
            (few.zones.len(), few.zones[0].tiles.len(), few.zones[0].paths.len()),
            (3, 4, 0)
        );
        assert_eq!(few.zones[0].tiles.iter().filter(|tile| tile.class == "lbad").count(), 1);
        let many = Map::new(&agents(10_000), "cpus", |_| true);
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
        for origin in [(10, 5), (15, 5), (0, 10)] {
            outline.add("l2", origin, 4);
        }
        assert_eq!(outline.shapes, "m10 5h4v4h-4zm5 0h4v4h-4zm-15 5h4v4h-4z");
    }

    #[test]
    fn an_empty_cluster_has_an_empty_map() {
        assert!(Map::new(&Model::default(), "cpus", |_| true).zones.is_empty());
    }
}
