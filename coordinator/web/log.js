// The end of a process's log: a worker's, or that of the connected coordinator.

import {h} from './dom.js';
import {card, empty} from './parts.js';
import {get} from './rest.js';

export class LogView {
  /** `worker` is a name as it appears in a URL. */
  constructor(worker) {
    this.worker = worker && new URLSearchParams(`name=${worker}`).get('name');
    this.title = this.worker ? `Log of ${this.worker}` : 'Log of the connected coordinator';
  }

  async load() {
    this.text = await get(this.worker ? `taskmanagers/${encodeURIComponent(this.worker)}/log` : 'jobmanager/log');
  }

  render() {
    const lines = this.text.split('\n').filter(Boolean).slice(-500).reverse();
    const tone = line => (/^\S+ +ERROR/.test(line) ? 'bad' : /^\S+ +WARN/.test(line) && 'warn');
    return [
      h('div.heading', h('h1', this.title)),
      card('Last lines', 'newest first',
        lines.length ? h('div.log', lines.map(line => h('div', {class: tone(line)}, line))) : empty('Nothing was logged.')),
    ];
  }
}
