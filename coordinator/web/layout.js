// The layout of a plan's vertices: in layers from the sources down, in an order that keeps edges from crossing.

const GAP_ACROSS = 24;
const GAP_DOWN = 52;

/**
 * Places `nodes`, which are in topological order. Answers `{width, height, boxes, edges}`: a box for each node, and for each
 * input the points that its edge passes.
 */
export function layOut(nodes, width, heightOf) {
  const boxes = new Map(nodes.map(node => [node.id, {node, width, height: heightOf(node), above: [], below: []}]));
  assignLayers(nodes, boxes);
  const layers = [];
  const enter = box => (layers[box.layer] ??= []).push(box);
  boxes.forEach(enter);
  const routes = nodes.flatMap(node => node.inputs.map(input => {
    // An edge that skips layers gets a narrow box in each, so that it passes no vertex.
    const route = [boxes.get(input.id)];
    const to = boxes.get(node.id);
    for (let layer = route[0].layer + 1; layer < to.layer; layer++) {
      route.push({layer, width: 0, height: 0, above: [], below: []});
      enter(route.at(-1));
    }
    route.push(to);
    route.slice(1).forEach((box, at) => {
      box.above.push(route[at]);
      route[at].below.push(box);
    });
    return {input, node, route};
  }));
  const size = place(layers.filter(Boolean));
  return {...size, boxes: [...boxes.values()], edges: routes.map(edge => ({...edge, points: pointsOf(edge)}))};
}

function assignLayers(nodes, boxes) {
  for (const node of nodes) {
    boxes.get(node.id).layer = Math.max(0, ...node.inputs.map(input => boxes.get(input.id).layer + 1));
  }
  // A source is placed right above its first reader.
  for (const source of nodes.filter(node => !node.inputs.length)) {
    const readers = nodes.filter(node => node.inputs.some(input => input.id === source.id));
    if (readers.length) boxes.get(source.id).layer = Math.min(...readers.map(node => boxes.get(node.id).layer)) - 1;
  }
}

const middle = box => box.x + box.width / 2;
const widthOf = layer => layer.reduce((sum, box) => sum + box.width + GAP_ACROSS, -GAP_ACROSS);

function place(layers) {
  const width = Math.max(0, ...layers.map(widthOf));
  const spread = layer => {
    let x = (width - widthOf(layer)) / 2;
    for (const box of layer) {
      box.x = x;
      x += box.width + GAP_ACROSS;
    }
  };
  layers.forEach(spread);
  // Each box moves towards the mean of its neighbours, down and up in turn.
  for (const side of ['above', 'below', 'above']) {
    for (const layer of side === 'above' ? layers : [...layers].reverse()) {
      const pull = box => (box[side].length ? box[side].reduce((sum, other) => sum + middle(other), 0) / box[side].length : middle(box));
      spread(layer.sort((a, b) => pull(a) - pull(b)));
    }
  }
  let y = 0;
  for (const layer of layers) {
    const height = Math.max(...layer.map(box => box.height));
    for (const box of layer) Object.assign(box, {y, floor: y + height});
    y += height + GAP_DOWN;
  }
  return {width, height: Math.max(0, y - GAP_DOWN)};
}

/** Several edges of one box leave and arrive side by side, in the order of their other ends. */
function port(box, others, other, tieBreak = 0) {
  const before = others.filter(next => middle(next) < middle(other)).length + tieBreak;
  return box.x + (box.width * (before + 1)) / (others.length + 1);
}

function pointsOf({route, node, input}) {
  const [from, to] = [route[0], route.at(-1)];
  // A self-join has two edges between the same boxes.
  const twin = route.length === 2 ? node.inputs.filter(other => other.id === input.id).indexOf(input) : 0;
  const start = port(from, from.below, route[1], twin);
  return [
    [start, from.y + from.height],
    [start, from.floor],
    ...route.slice(1, -1).flatMap(box => [[box.x, box.y], [box.x, box.floor]]),
    [port(to, to.above, route.at(-2), twin), to.y],
  ];
}
