// A plan as a graph: a box for each vertex with its operators and, of a job, how it fares.

import {changing, h} from './dom.js';
import {compact, lag, percent, watermark} from './format.js';
import {layOut} from './layout.js';
import {badge, hasEnded} from './parts.js';

// Heights as in style.css.
const BOX = {width: 268, head: 40, operator: 28, padding: 10, measures: 122};

/** Shares of the last seconds in which a vertex or subtask worked, waited for room downstream, and waited for input. */
export function shares({rates}) {
  const share = name => (rates ? rates[name] / 1000 : null);
  return {busy: share('busy-time'), blocked: share('backpressured-time'), idle: share('idle-time')};
}

export function timeBar(task) {
  const {busy, blocked} = shares(task);
  return h('div.time-bar', {'aria-hidden': 'true'},
    h('i.busy', {style: `width: ${percent(busy ?? 0)}`}), h('i.blocked', {style: `width: ${percent(blocked ?? 0)}`}));
}

function measures(vertex) {
  const {busy, blocked, idle} = shares(vertex);
  const isOver = hasEnded(vertex.status);
  const flow = side => (isOver
    ? [h('b', compact(vertex.metrics[`${side}-records`])), ' rows']
    : [h('b', compact(vertex.rates?.[`${side}-records`])), ' rows/s']);
  const mark = vertex['current-watermark'];
  return h('div.measures',
    h('div.flow', h('span', 'in ', flow('read')), h('span', 'out ', flow('write'))),
    timeBar(vertex),
    h('div.shares',
      h('span.busy', `busy ${percent(busy)}`),
      h('span.blocked', {title: 'Waiting for room downstream: back pressure'}, `blocked ${percent(blocked)}`),
      h('span.idle', {title: 'Waiting for input'}, `idle ${percent(idle)}`)),
    h('div', h('span', 'watermark'), h('span.value', watermark(mark))),
    h('div', h('span', 'lag'), h('span.value', lag(isOver ? null : mark, vertex.now))));
}

function edgePath(points) {
  return points.map(([x, y], at) => {
    if (!at) return `M${x} ${y}`;
    const [fromX, fromY] = points[at - 1];
    const between = (y + fromY) / 2;
    return `C${fromX} ${between} ${x} ${between} ${x} ${y}`;
  }).join('');
}

function edge({points, input}, vertices) {
  const [[fromX, fromY], [x, y]] = points.slice(-2);
  const flows = vertices?.get(input.id)?.rates?.['write-records'] > 0;
  return h('g', {class: flows && 'flows'},
    h('path', {d: edgePath(points)}),
    h('path.arrow', {d: `M${x - 5} ${y - 8}h10l-5 8z`}),
    h('text', {x: (fromX + x) / 2 + 9, y: (fromY + y) / 2 + 2}, input.ship_strategy.toLowerCase()));
}

// A coordinator of the release before names operators without their lines.
const chainOf = node => node.chain ?? node.operators.map(name => ({name, lines: []}));

export class Graph {
  /** The chosen operator as `{vertex, index}`, and the one under the pointer. */
  chosen = null;
  pointed = null;

  /** `onChoose` is called with the lines of an operator that was chosen. */
  constructor(onChoose) {
    this.onChoose = onChoose;
  }

  /** The script's lines that the operator under the pointer, or else the chosen one, comes from. */
  lines(plan) {
    const operator = this.pointed ?? this.chosen;
    const node = plan?.nodes.find(({id}) => id === operator?.vertex);
    return (node && chainOf(node)[operator.index]?.lines) ?? [];
  }

  /** `vertices` has a job's vertices by their ids; a script that is only explained has none. */
  render(plan, vertices) {
    const heightOf = node => BOX.head + BOX.padding + BOX.operator * chainOf(node).length + (vertices ? BOX.measures : 0);
    const {width, height, boxes, edges} = layOut(plan.nodes, BOX.width, heightOf);
    return h('div.graph', {role: 'group', 'aria-label': 'Job graph'},
      h('div.canvas', {class: width > 2.5 * BOX.width && 'wide', style: `width: ${width}px; height: ${height}px`},
        h('svg', {width, height, 'aria-hidden': 'true'}, edges.map(one => edge(one, vertices))),
        boxes.map((box, index) => this.box(box, index, vertices?.get(box.node.id)))));
  }

  box({node, x, y, width, height}, index, vertex) {
    const style = `left: ${x}px; top: ${y}px; width: ${width}px; height: ${height}px`;
    return h('div.vertex', {style, class: this.chosen?.vertex === node.id && 'chosen'},
      h('header', h('b', `Vertex ${index}`), h('span.remark', `× ${node.parallelism}`), vertex && badge(vertex.status)),
      h('div.chain', chainOf(node).map((operator, at) => this.operator(operator, {vertex: node.id, index: at}))),
      vertex && measures(vertex));
  }

  operator({name, lines}, place) {
    const isChosen = this.chosen?.vertex === place.vertex && this.chosen.index === place.index;
    return h('button.operator', {
      title: name,
      'aria-pressed': String(isChosen),
      onclick: () => {
        changing(() => (this.chosen = place))();
        this.onChoose(lines);
      },
      onpointerenter: changing(() => (this.pointed = place)),
      onpointerleave: changing(() => (this.pointed = null)),
    }, h('span', name), lines.length > 0 && h('small', `line ${lines[0]}`));
  }
}
