package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/statebackup"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/schedule"
)

// repositoryReadTimeout limits the reading of one repository. It allows for the index of a large one.
const repositoryReadTimeout = 30 * time.Minute

func (a *App) newClusterRebuildCmd() *cobra.Command {
	return a.newRestoreCommand(&restoreOptions{isRebuild: true}, "LOCATION", &cobra.Command{
		Use: "rebuild", Short: "Re-create a lost cluster and its data from a repository",
		Example: "  cairn cluster rebuild /mnt/backup/cairn --start",
		Long: `Re-create a cluster that has lost all machines and their disks. LOCATION is the repository into which cairn cluster
backup-schedule has saved the state, or a file written by cairn cluster backup. Run the command on one empty machine.
The others join with tokens from cairn node token create --name NODE --rejoin.

Projects, users, rules, schedules and addresses return. Each share and volume is served when its newest backup is
completely restored. Snapshots are lost. If the pools have survived, use cairn cluster restore, which loses no data.`,
	})
}

func isRepositoryLocation(source string) bool {
	info, err := os.Stat(source) // The caller reports the error when it opens the file.
	return strings.HasPrefix(source, "s3:") || strings.HasPrefix(source, "sftp:") || strings.HasPrefix(source, "rest:") || err == nil && info.IsDir()
}

// readKeptSecret reads an existing secret from a file, or asks for it once.
func (a *App) readKeptSecret(ctx context.Context, file, flag, prompt string) (secret string, err error) {
	switch terminal, ok := a.Stdin.(*os.File); {
	case file != "":
		secret, err = a.readNewPassword(ctx, file)
	case ok && a.Terminal(a.Stdin):
		secret, err = a.readWithoutEcho(ctx, terminal, prompt+": ")
	default:
		err = usagef("%s is missing, and stdin is not a terminal to ask for the secret", flag)
	}
	if secret = strings.TrimSpace(secret); err == nil && secret == "" {
		err = usagef("%s: is empty", strings.ToLower(prompt))
	}
	return secret, err
}

// readStateFromRepository returns the newest state that the passphrase opens, and the setting with which
// the restored cluster reaches the repository.
func (a *App) readStateFromRepository(ctx context.Context, o *restoreOptions, location string) (_ *cluster.Backup, _ *cairn.Setting, err error) {
	if _, statErr := os.Stat(location); statErr == nil {
		if location, err = filepath.Abs(location); err != nil {
			return nil, nil, err
		}
	}
	r := &backup.Repository{Name: "of the state", Node: o.node, Location: location, Cache: o.cache, Secrets: backup.Secrets{AccessKeyID: o.accessKeyID, RESTUser: o.restUser}}
	if err := node.CheckRepositoryLocation(r); err != nil {
		return nil, nil, err
	}
	if o.accessKeyID != "" {
		if r.Secrets.SecretAccessKey, err = a.readKeptSecret(ctx, o.secretKeyFile, "--secret-key-file", "Secret of the access key"); err != nil {
			return nil, nil, err
		}
	}
	if o.restUser != "" {
		if r.Secrets.RESTPassword, err = a.readKeptSecret(ctx, o.restPasswordFile, "--rest-password-file", "Password for the REST server"); err != nil {
			return nil, nil, err
		}
	}
	if r.Secrets.Password, err = a.readKeptSecret(ctx, o.passwordFile, "--password-file", "Password of the repository"); err != nil {
		return nil, nil, err
	}
	passphrase, err := a.readKeptSecret(ctx, o.passphraseFile, "--passphrase-file", "Passphrase of the state")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, repositoryReadTimeout)
	defer cancel()
	if r.Secrets.ID, err = r.Check(ctx); err != nil {
		// The advice in these errors is for a cluster that runs.
		cause, _, _ := strings.Cut(err.Error(), "; ")
		return nil, nil, preconditionf("%s; check the location, the password, and that restic is installed", cause)
	}
	state, err := a.findState(ctx, r, o.stateID, passphrase)
	if err != nil {
		return nil, nil, err
	}
	setting, err := node.RelocatedRepository(state, r)
	return state, setting, err
}

// findState never falls back to an older state by itself, because that may revive more credentials.
func (a *App) findState(ctx context.Context, r *backup.Repository, id, passphrase string) (*cluster.Backup, error) {
	states, warnings, err := r.ListStates(ctx)
	if err != nil {
		return nil, err
	}
	for _, warning := range warnings {
		a.notef("warning: %s", warning)
	}
	// Clusters may share a repository, and each may have had several passphrases.
	isClosed, newestClosed := make(map[[2]string]bool), make(map[cairn.ClusterID]backup.State)
	for i, s := range states {
		group := [2]string{string(s.Cluster), s.PassphraseID}
		if isClosed[group] || id != "" && s.ID != id {
			continue
		}
		var state *cluster.Backup
		data, err := r.ReadState(ctx, s.ID)
		if err == nil {
			state, err = decryptClusterBackup(bytes.NewReader(data), passphrase)
		}
		switch {
		case errors.Is(err, cairn.ErrDenied):
			isClosed[group], newestClosed[s.Cluster] = true, cmp.Or(newestClosed[s.Cluster], s)
		case err == nil && newestClosed[s.Cluster].ID != "":
			return nil, preconditionf("the newest state, of %s, has another passphrase; give that one, or to use the state of %s, add: --state %s",
				newestClosed[s.Cluster].At.UTC().Format(time.RFC3339), s.At.UTC().Format(time.RFC3339), s.ID)
		case id == "" && schedule.IsFuture(s.At.UnixNano(), time.Now()):
			return nil, preconditionf("state %s: is dated %s, so a clock is or was wrong, and it may not be the newest; choose one with --state ID from: restic snapshots --tag cairn-state",
				s.ID, s.At.UTC().Format(time.RFC3339))
		case err != nil && i+1 < len(states):
			return nil, fmt.Errorf("state %s: %w; for the one before it, add: --state %s", s.ID, err, states[i+1].ID)
		default:
			return state, err
		}
	}
	if len(isClosed) > 0 {
		return nil, &messageError{`wrong passphrase: want the one that cairn cluster backup-schedule has printed, which starts with "state-"`, cairn.ErrDenied}
	}
	return nil, &messageError{
		fmt.Sprintf("%s: has no state %s; without one, create a new cluster, add the repository, and use cairn backup restore", r.Location, cmp.Or(id, "of a cluster")), cairn.ErrNotFound,
	}
}

// planRebuild chooses the backups of the shares, and describes them.
func planRebuild(ctx context.Context, config node.Config, restore *cluster.Restore, cache string) (lines []string, _ error) {
	if node.HasUsedPool(config) {
		return nil, preconditionf("a pool of this machine has been used, and may have newer data than the backups; use cairn cluster restore, or move the pool's directory away")
	}
	repositories, err := node.RestoredRepositories(config, restore, cache)
	if err != nil {
		return nil, err
	}
	view, backups := restore.Backup.View(), make(map[string][]backup.Backup)
	for _, name := range slices.Sorted(maps.Keys(repositories)) {
		r := repositories[name]
		reading, cancel := context.WithTimeout(ctx, repositoryReadTimeout)
		list, warnings, err := r.ListWithWarnings(reading)
		cancel()
		if err != nil && (ctx.Err() != nil || len(repositories) == 1 || restore.Repository != nil && restore.Repository.Ref().Name == name) {
			return nil, err
		} else if err != nil { // Another repository may have been lost with the cluster.
			warnings = []string{fmt.Sprintf("the backups in %s are left out, and may be newer: %v", name, err)}
		}
		backups[name] = list
		for _, warning := range warnings {
			lines = append(lines, "warning: "+warning)
		}
	}
	refills, shares := statebackup.PlanRefills(view, time.Unix(0, restore.Backup.At), backups)
	restore.IsRebuild, restore.Refills = true, refills
	return append(append(shares, lines...), "snapshots are lost; NFS clients must mount again, and hosts must attach their volumes again"), nil
}
