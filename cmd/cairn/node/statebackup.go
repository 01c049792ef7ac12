package node

import (
	"context"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/statebackup"
	"github.com/cairn-storage/cairn/internal/seal"
)

// saveStateOnSchedule runs while the node is the leader.
func (n *Node) saveStateOnSchedule(ctx context.Context) {
	id, report := n.member.Identity(), n.newLoopResultRecorder(cairn.LoopStateBackup)
	saver := &statebackup.Saver{
		Node: id.Node, Cluster: n.member, Passphrase: seal.Key(id.ClusterKey).StatePassphrase, Report: report,
		Open: func(ctx context.Context, name string) (statebackup.Repository, error) {
			return n.backups.Store.OpenOwned(ctx, name)
		},
	}
	saver.Run(ctx)
}

// CheckRestoredPools is CheckFormerPools for a restore that has not run yet.
func CheckRestoredPools(config Config, restore *cluster.Restore) error {
	return checkFormerPools(config, restore.FormerPools())
}

// HasUsedPool reports whether the directory of a configured pool belongs to an earlier node.
func HasUsedPool(config Config) bool { return checkPoolOwners(config, "") != nil }

// CheckRepositoryLocation rejects a location that a repository of the cluster cannot have.
func CheckRepositoryLocation(r *backup.Repository) error {
	return settings.CheckLocation(r.Name, r.Location)
}

// RelocatedRepository returns the setting of the repository that a state was saved to, with the location
// and the secrets of the one that it was read from. That may be a copy, or have a new access key.
func RelocatedRepository(state *cluster.Backup, from *backup.Repository) (_ *cairn.Setting, err error) {
	old := state.View().Setting(cairn.RepositorySection(state.View().StateBackups().Plan.Repository))
	if old == nil {
		return nil, nil
	}
	row := *old
	row.Values = maps.Clone(old.Values)
	row.Values[cairn.SettingLocation] = from.Location
	row.SealedSecrets, err = seal.Key(state.ClusterKey).SealRepository(row.Section, seal.RepositorySecrets(from.Secrets))
	return &row, err
}

// RestoredRepositories returns the repositories that the node of a restore will have, by name.
func RestoredRepositories(config Config, restore *cluster.Restore, cache string) (map[string]backup.Repository, error) {
	all, rows := make(map[string]backup.Repository), slices.Collect(restore.Backup.View().Settings())
	if restore.Repository != nil {
		rows = append(rows, restore.Repository)
	}
	for _, row := range rows {
		if name, ok := row.Repository(); ok {
			secrets, err := seal.Key(restore.Backup.ClusterKey).OpenRepository(row)
			if err != nil {
				return nil, err
			}
			all[name] = backup.Repository{Name: name, Node: restore.Node, Location: row.Values[cairn.SettingLocation], Secrets: backup.Secrets(secrets), Cache: cache}
		}
	}
	for name, c := range config.Backups {
		all[name] = backup.Repository{Name: name, Node: restore.Node, Location: c.Repository, PasswordFile: c.PasswordFile, Cache: cache}
	}
	return all, nil
}
