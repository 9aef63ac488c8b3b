// The cluster's ZooKeeper data tree, and the coordinators that serve it.

import {h} from './dom.js';
import {bytes, count, plural} from './format.js';
import {Table, card, empty, figures} from './parts.js';

const serverTable = new Table('ZooKeeper ports', [
  {title: 'Coordinator', cell: server => [h('div.name', `Coordinator ${server.coordinator}`), h('div.remark', server.address)]},
  {title: 'Connections', number: true, cell: server => count(server.connections)},
  {title: 'Watches', number: true, cell: server => count(server.watches)},
  {title: 'Outstanding requests', number: true, cell: server => count(server.outstanding_requests)},
]);

/** Nothing, unless a port is open or the tree was ever used. */
export function zookeeperCard(info) {
  if (!info.in_use) return null;
  const sum = field => info.servers.reduce((total, server) => total + server[field], 0);
  return card('ZooKeeper', null,
    figures(
      ['Sessions', count(info.sessions), `limit ${count(info.sessions_max)}`],
      ['Znodes', count(info.znodes), `${count(info.ephemerals)} ephemeral · limit ${count(info.znodes_max)}`],
      ['Size', bytes(info.bytes), `limit ${bytes(info.bytes_max)}`],
      ['Watches', count(sum('watches')), `of ${plural(sum('connections'), 'connection')}`]),
    info.servers.length ? serverTable.render(info.servers) : empty('No responding coordinator has a ZooKeeper port open.'));
}
