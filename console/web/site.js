// The pages of the console, their menu, and the actions that their buttons name.

import { actions as shareActions } from './actions.js';
import * as alerts from './alerts.js';
import * as backup from './backupfiles.js';
import * as backups from './backups.js';
import * as cluster from './cluster.js';
import * as files from './files.js';
import * as groups from './groups.js';
import * as lists from './lists.js';
import * as networks from './networks.js';
import * as node from './node.js';
import * as nodeActions from './nodeactions.js';
import * as open from './openfiles.js';
import * as pools from './pools.js';
import * as projects from './projects.js';
import * as schedules from './schedules.js';
import * as settings from './settings.js';
import * as share from './share.js';
import * as types from './types.js';
import * as users from './users.js';

// menu has the pages by section. The key of a page is its route: #/shares.
export const menu = {
  Storage: { cluster, shares: lists.shares, volumes: lists.volumes, unplaced: lists.unplaced, groups: groups.list },
  Protection: { snapshots: lists.snapshots, schedules: schedules.list, backups: backups.list, deleted: lists.deleted },
  Setup: { pools: lists.pools, protocols: settings.protocols, repositories: settings.repositories, alerts: alerts.list, types: types.list, networks: networks.list, servers: networks.servers },
  Access: { projects: projects.list, users: users.users, tokens: users.tokens },
  Activity: { tasks: lists.tasks, events: lists.events },
};

// details has the pages of single resources: #/share/ID.
export const details = { share, volume: share, node, config: settings.config, files, open, backup, group: groups.detail, network: networks.detail };

const modules = [alerts, backups, groups, networks, nodeActions, open, pools, projects, schedules, settings, types, users];

export const actionsByName = new Map([shareActions, ...Object.values(schedules.inheritedBackups), ...modules.map(module => module.actions)]
  .flatMap(actions => Object.values(actions)).map(action => [action.name, action]));
