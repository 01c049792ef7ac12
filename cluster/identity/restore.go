package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
)

// Restored is the identity of a node whose cluster is restored from a backup. It exists only in
// memory until Commit.
type Restored struct {
	*Identity
	Admin cairn.User // new administrator; Commit stores the certificate for LoadAdmin

	bundle   Bundle
	recovery cairn.RecoveryKey
}

// restoredAdminName names the administrator that a restore creates. A separate name keeps the
// certificates of all existing users valid.
const restoredAdminName = "restored"

// Restore creates a node's identity from a backup's CAs and keys, which the caller passes in g. The
// certificate and addresses in g may be empty.
func Restore(node *cairn.Node, incarnation int64, g Grant, hosts []string, now time.Time) (*Restored, error) {
	trusted, err := g.parseCAs()
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	if len(g.GossipKey) != KeyBytes || len(g.ClusterKey) != KeyBytes {
		return nil, fmt.Errorf("backup: its keys have the wrong length: %w", cairn.ErrCorrupt)
	}
	i := &Identity{
		Cluster: g.Cluster, Node: node.ID, Name: node.Name,
		GossipKey: g.GossipKey, ClusterKey: g.ClusterKey, Patience: g.Patience, Pools: g.Pools,
	}
	i.authorities.Store(trusted)
	i.keyring.Store(&g.Keyring)
	request, key, err := NewRequest(hosts)
	if err != nil {
		return nil, err
	}
	der, err := trusted.current.SignNode(request, node.ID, incarnation, now)
	if err != nil {
		return nil, err
	}
	credential, err := i.verifyCredential(der, key)
	if err != nil {
		return nil, err
	}
	i.credential.Store(credential)
	bundle, err := i.issueAdminCertificate(restoredAdminName, now)
	if err != nil {
		return nil, err
	}
	r := &Restored{Identity: i, Admin: *i.Founder, bundle: bundle, recovery: g.Recovery}
	// Clear the record of the first administrator, which is needed only to initialise a new
	// cluster's state.
	i.Founder = nil
	return r, nil
}

// Commit writes the identity to the data directory, after calling createLog to create the Raft log
// there. It first deletes a log left by an interrupted attempt.
func (r *Restored) Commit(dataDir string, createLog func(raft string) error) error {
	return r.CommitLocked(dataDir, nil, createLog)
}

// CommitLocked is Commit for a cluster that may be locked. secret is the output of the unlock command.
func (r *Restored) CommitLocked(dataDir string, secret []byte, createLog func(raft string) error) error {
	isLocked := r.recovery != cairn.RecoveryKey{}
	if !isLocked {
		secret = nil
	}
	unfinished, raft := filepath.Join(identityDir(dataDir)+".tmp", fileRestore), filepath.Join(dataDir, "raft")
	if _, err := os.Lstat(unfinished); err == nil {
		if err := os.RemoveAll(raft); err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("data directory: %w", err)
	}
	staging, err := openStagingDir(dataDir, secret)
	if err == nil && isLocked {
		err = staging.addRecovery(r.recovery)
	}
	if err != nil {
		return err
	}
	if err := replaceFile(staging.dir, fileRestore, nil); err != nil {
		return err
	}
	if err := createLog(raft); err != nil {
		return err
	}
	if err := staging.writeSecret(fileAdmin, r.bundle.PEM()); err != nil {
		return err
	}
	return r.commitStagingDir(staging)
}
