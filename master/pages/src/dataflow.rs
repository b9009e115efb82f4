//! Layout of a streaming job's dataflow graph, from left to right. A step is one operator of the job, such as a source,
//! a join or a sink.
//!
//! It uses the layered method of Sugiyama, Tagawa and Toda (1981): the longest path determines a step's column, an edge
//! gets a dummy node in each column that it crosses, and nodes are ordered by the barycenter of their neighbours. The
//! layout is deterministic.

use std::collections::HashMap;

/// The size of a step, and the space between two.
const WIDTH: usize = 168;
const HEIGHT: usize = 66;
const GAP: (usize, usize) = (44, 14);
/// The maximum length of a label.
const LABEL_CHARS_MAX: usize = 20;
/// A step that is blocked for this percentage of the time is shown as backpressured.
const BACKPRESSURE_PERCENT: u64 = 50;
/// The number of ordering passes.
const ORDERING_PASSES: usize = 4;

/// A step of a dataflow, before layout.
#[derive(Debug, Clone, Default)]
pub struct Step {
    pub name: String,
    /// The indices of its input steps.
    pub inputs: Vec<usize>,
    /// Its output rows per second.
    pub rows_out: u64,
    /// The two lines of text, above and below the bar that shows how busy the step is.
    pub lines: [String; 2],
    /// How busy it is, in percent.
    pub busy: u64,
    /// How much of the time it is backpressured, in percent.
    pub backpressure: u64,
    /// True if it is the bottleneck.
    pub is_bottleneck: bool,
}

/// A step with its position.
#[derive(Debug, Clone)]
pub struct PositionedStep {
    pub step: Step,
    /// Its name, truncated to fit.
    pub label: String,
    /// Its top left corner.
    pub at: (usize, usize),
    /// The width of the busy part of its bar.
    pub busy: usize,
    /// The offset and width of the backpressured part of its bar.
    pub backpressure: Option<(usize, usize)>,
}

/// An edge, or a segment of one.
#[derive(Debug, Clone)]
pub struct Edge {
    /// The SVG path.
    pub path: String,
    /// The stroke width in tenths of a pixel, which grows with the row rate.
    pub width: u64,
    /// True if the edge is backpressured.
    pub is_backpressured: bool,
}

impl Edge {
    /// The width in pixels.
    pub fn pixels(&self) -> String {
        format!("{}.{}", self.width / 10, self.width % 10)
    }
}

/// A dataflow graph with its layout.
#[derive(Debug, Clone, Default)]
pub struct Flow {
    /// The size in pixels.
    pub size: (usize, usize),
    pub steps: Vec<PositionedStep>,
    /// The edges between the steps.
    pub lines: Vec<Edge>,
}

/// A node in a column: a step, or the dummy node of a crossing edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Node {
    Step(usize),
    /// The source step, the target step and the column.
    Dummy(usize, usize, usize),
}

impl Flow {
    /// Lays out the steps. Inputs with an invalid index are ignored.
    pub fn of(steps: Vec<Step>) -> Self {
        let column = assign_columns(&steps);
        let count = column.iter().max().map_or(0, |last| last + 1);
        let mut layers: Vec<Vec<Node>> = vec![Vec::new(); count];
        // The edges between adjacent columns.
        let mut links: Vec<(Node, Node)> = Vec::new();
        for (to, step) in steps.iter().enumerate() {
            layers[column[to]].push(Node::Step(to));
            for &from in step
                .inputs
                .iter()
                .filter(|from| column.get(**from).is_some_and(|layer_index| *layer_index < column[to]))
            {
                let mut previous = Node::Step(from);
                for (layer_index, layer) in layers.iter_mut().enumerate().take(column[to]).skip(column[from] + 1) {
                    let dummy = Node::Dummy(from, to, layer_index);
                    layer.push(dummy);
                    links.push((previous, dummy));
                    previous = dummy;
                }
                links.push((previous, Node::Step(to)));
            }
        }
        order_by_barycenter(&mut layers, &links);
        let rows = layers.iter().map(Vec::len).max().unwrap_or_default();
        let mut positions: HashMap<Node, (usize, usize)> = HashMap::new();
        for (layer_index, layer) in layers.iter().enumerate() {
            // Center short columns vertically.
            let top = (rows - layer.len()) * (HEIGHT + GAP.1) / 2;
            for (row, node) in layer.iter().enumerate() {
                positions.insert(*node, (layer_index * (WIDTH + GAP.0), top + row * (HEIGHT + GAP.1)));
            }
        }
        let rate_max = steps.iter().map(|step| step.rows_out).max().unwrap_or_default().max(1);
        let lines = links.iter().map(|(from, to)| {
            let (Node::Step(source) | Node::Dummy(source, ..)) = *from;
            let step = &steps[source];
            Edge {
                path: edge_path(positions[from], positions[to], to),
                width: 12 + ((step.rows_out as f64 / rate_max as f64).sqrt() * 33.0) as u64,
                is_backpressured: step.backpressure >= BACKPRESSURE_PERCENT,
            }
        });
        let lines = lines.collect();
        let bar_width = |percent: u64| (WIDTH - 16) * percent as usize / 100;
        let placed = steps.into_iter().enumerate().map(|(index, step)| PositionedStep {
            at: positions[&Node::Step(index)],
            label: match step.name.char_indices().nth(LABEL_CHARS_MAX) {
                Some((end, _)) => format!("{}…", &step.name[..end]),
                None => step.name.clone(),
            },
            busy: bar_width(step.busy.min(100)),
            backpressure: Some(bar_width(step.backpressure.min(100 - step.busy.min(100))))
                .filter(|backpressure| *backpressure > 0)
                .map(|backpressure| (8 + bar_width(step.busy.min(100)), backpressure)),
            step,
        });
        Self {
            size: (
                (count * (WIDTH + GAP.0)).saturating_sub(GAP.0),
                (rows * (HEIGHT + GAP.1)).saturating_sub(GAP.1),
            ),
            steps: placed.collect(),
            lines,
        }
    }
}

/// Assigns each step the length of its longest input path. The iteration is bounded, in case a scheduler reports a
/// cycle.
fn assign_columns(steps: &[Step]) -> Vec<usize> {
    let mut column = vec![0; steps.len()];
    for _ in 0..steps.len() {
        let mut changed = false;
        for (to, step) in steps.iter().enumerate() {
            let input_columns = step.inputs.iter().filter_map(|from| column.get(*from));
            let layer_index = input_columns
                .map(|layer_index| layer_index + 1)
                .max()
                .unwrap_or_default()
                .min(steps.len() - 1);
            changed |= layer_index > column[to];
            column[to] = column[to].max(layer_index);
        }
        if !changed {
            break;
        }
    }
    column
}

/// Orders each column by barycenter, to reduce edge crossings.
fn order_by_barycenter(layers: &mut [Vec<Node>], links: &[(Node, Node)]) {
    for sweep in 0..ORDERING_PASSES {
        let is_forward = sweep % 2 == 0;
        let columns: Vec<usize> = match is_forward {
            true => (1..layers.len()).collect(),
            false => (0..layers.len().saturating_sub(1)).rev().collect(),
        };
        for layer_index in columns {
            let adjacent = if is_forward { layer_index - 1 } else { layer_index + 1 };
            let rows: HashMap<Node, usize> = layers[adjacent].iter().copied().zip(0..).collect();
            let mut sums: HashMap<Node, (usize, usize)> = HashMap::new();
            for (from, to) in links {
                let (node, neighbour) = if is_forward { (to, from) } else { (from, to) };
                if let Some(row) = rows.get(neighbour) {
                    let sum = sums.entry(*node).or_default();
                    (sum.0, sum.1) = (sum.0 + row, sum.1 + 1);
                }
            }
            // In thousandths. A node without neighbours keeps its row.
            let mean = |(row, node): (usize, Node)| {
                let mean = sums.get(&node).map_or(row * 1000, |(sum, count)| sum * 1000 / count);
                (mean, row, node)
            };
            let mut means: Vec<(usize, usize, Node)> =
                layers[layer_index].iter().copied().enumerate().map(mean).collect();
            means.sort_by_key(|(mean, row, _)| (*mean, *row));
            layers[layer_index] = means.into_iter().map(|(_, _, node)| node).collect();
        }
    }
}

/// Returns the SVG path between two columns, extended across the column of a dummy node.
fn edge_path(from: (usize, usize), to: (usize, usize), node: &Node) -> String {
    let (x, y) = (from.0 + WIDTH, from.1 + HEIGHT / 2);
    let (end, end_y) = (to.0, to.1 + HEIGHT / 2);
    let middle = (x + end) / 2;
    let extension = match node {
        Node::Dummy(..) => format!("H{}", end + WIDTH),
        Node::Step(_) => String::new(),
    };
    format!("M{x} {y}C{middle} {y} {middle} {end_y} {end} {end_y}{extension}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(inputs: &[&[usize]]) -> Vec<Step> {
        let step = |(index, inputs): (usize, &&[usize])| Step {
            name: index.to_string(),
            inputs: inputs.to_vec(),
            ..Step::default()
        };
        inputs.iter().enumerate().map(step).collect()
    }

    fn places(flow: &Flow) -> Vec<(usize, usize)> {
        flow.steps.iter().map(|placed| placed.at).collect()
    }

    #[test]
    fn a_step_stands_behind_all_that_it_reads() {
        // A diamond with one longer side.
        let diamond = steps(&[&[], &[0], &[0], &[2], &[1, 3]]);
        let flow = Flow::of(diamond.clone());
        let columns: Vec<usize> = places(&flow)
            .iter()
            .map(|layer_index| layer_index.0 / (WIDTH + GAP.0))
            .collect();
        assert_eq!(columns, [0, 1, 1, 2, 3]);
        // The edge from 1 to 4 crosses the column of 3.
        assert_eq!(flow.lines.len(), 6);
        assert_eq!(flow.size.1, 2 * HEIGHT + GAP.1);
        assert_eq!(places(&Flow::of(diamond)), places(&flow), "always the same");
        assert_eq!(Flow::of(Vec::new()).size, (0, 0));
    }

    #[test]
    fn no_two_steps_share_a_place_and_no_line_begins_before_its_step() {
        // Each step reads earlier ones, chosen by a fixed rule.
        for count in [1, 2, 10, 200] {
            let inputs: Vec<Vec<usize>> = (0..count)
                .map(|to: usize| (0..to).filter(|from| (from * 7 + to * 3).is_multiple_of(11)).collect())
                .collect();
            let inputs: Vec<&[usize]> = inputs.iter().map(Vec::as_slice).collect();
            let flow = Flow::of(steps(&inputs));
            let mut layer_index = places(&flow);
            layer_index.sort_unstable();
            layer_index.dedup();
            assert_eq!(layer_index.len(), count);
            for (to, placed) in flow.steps.iter().enumerate() {
                assert!(placed.at.0 + WIDTH <= flow.size.0 && placed.at.1 + HEIGHT <= flow.size.1);
                assert!(inputs[to].iter().all(|from| flow.steps[*from].at.0 < placed.at.0));
            }
        }
    }

    #[test]
    fn a_cycle_ends() {
        let flow = Flow::of(steps(&[&[1], &[0], &[9]]));
        assert_eq!(flow.steps.len(), 3);
    }
}
