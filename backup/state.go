package backup

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// The backups of a cluster's state lack ownerTag, so no request for the backups of shares finds them.
const (
	stateTag            = "cairn-state"
	clusterTagPrefix    = "cluster="
	passphraseTagPrefix = "passphrase="
	stateFile           = "state.cairn"
)

// State is a backup of a cluster's state.
type State struct {
	ID      string
	At      time.Time
	Cluster cairn.ClusterID
	// PassphraseID is the same for the states of a cluster that have the same passphrase.
	PassphraseID string
}

// SaveState stores the encrypted state of a cluster, and verifies that it can be read back.
func (r *Repository) SaveState(ctx context.Context, cluster cairn.ClusterID, data []byte) error {
	return r.SaveStateAs(ctx, State{Cluster: cluster}, data)
}

// SaveStateAs is like SaveState, and also stores the PassphraseID.
func (r *Repository) SaveStateAs(ctx context.Context, state State, data []byte) error {
	if _, err := r.Check(ctx); err != nil {
		return err
	}
	if err := r.checkNotOutdated(ctx); err != nil {
		return err
	}
	if _, err := r.removeDeadLocks(ctx); err != nil {
		return err
	}
	tags := stateTag + "," + clusterTagPrefix + string(state.Cluster)
	if state.PassphraseID != "" {
		tags += "," + passphraseTagPrefix + state.PassphraseID
	}
	cmd := resticCmd{args: []string{"backup", "--force", "--tag", tags, "--stdin", "--stdin-filename", stateFile}, stdin: bytes.NewReader(data)}
	saved, err := r.readSummary(cmd, func(cmd resticCmd) error {
		_, err := r.runRestic(ctx, cmd) // The caller retries if the repository is locked.
		return err
	})
	if err != nil {
		return err
	}
	stored, err := r.ReadState(ctx, saved.ID)
	if err == nil && !bytes.Equal(stored, data) {
		err = fmt.Errorf("repository %s: state %.8s differs from what was saved: %w", r.Name, saved.ID, cairn.ErrCorrupt)
	}
	return err
}

// ReadState returns what SaveState has stored.
func (r *Repository) ReadState(ctx context.Context, id string) ([]byte, error) {
	var data bytes.Buffer
	_, err := r.runRestic(ctx, resticCmd{args: []string{"dump", "--no-lock", id, "/" + stateFile}, stdout: &data})
	return data.Bytes(), err
}

// ListStates returns the states of all clusters, newest first, and warnings about unreadable backups.
func (r *Repository) ListStates(ctx context.Context) (states []State, warnings []string, err error) {
	snapshots, warnings, err := r.listSnapshots(ctx, stateTag)
	for _, s := range snapshots {
		state := State{ID: s.ID, At: s.Time}
		for _, tag := range s.Tags {
			if cluster, ok := strings.CutPrefix(tag, clusterTagPrefix); ok {
				state.Cluster = cairn.ClusterID(cluster)
			} else if id, ok := strings.CutPrefix(tag, passphraseTagPrefix); ok {
				state.PassphraseID = id
			}
		}
		if state.Cluster != "" {
			states = append(states, state)
		}
	}
	slices.SortFunc(states, func(a, b State) int { return b.At.Compare(a.At) })
	return states, warnings, err
}

// ForgetStates deletes states, unless the repository is append-only. The next prune frees their space.
func (r *Repository) ForgetStates(ctx context.Context, states []State) error {
	var ids []string
	for _, s := range states {
		ids = append(ids, s.ID)
	}
	if len(ids) == 0 || r.isAppendOnly() {
		return nil
	}
	if err := r.forget(ctx, ids); err != nil {
		return err
	}
	left, _, err := r.ListStates(ctx)
	if slices.ContainsFunc(left, func(s State) bool { return slices.Contains(ids, s.ID) }) {
		return fmt.Errorf("repository %s: old states were not deleted; let node %s delete files there, or mark the repository as append-only: %w", r.Name, r.Node, cairn.ErrPrecondition)
	}
	return err
}
