package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/rpc/client"
)

// maxTimeoutScale is the largest allowed multiplier for the cluster's timeouts. At this value a
// failover takes minutes.
const maxTimeoutScale = 60

// InitCluster creates a cluster with this machine as its first node, and returns the
// administrator's client configuration. It only writes the data directory; the server is started
// afterwards. It returns cairn.ErrExists if the directory already belongs to a node, unless an
// interrupted run of the same init created it.
func InitCluster(config Config, clusterName string, timeoutScale int) ([]byte, error) {
	if timeoutScale < 1 || timeoutScale > maxTimeoutScale {
		return nil, fmt.Errorf("patience %d: want 1 to %d: %w", timeoutScale, maxTimeoutScale, cairn.ErrInvalid)
	}
	if config.Name == "" {
		return nil, fmt.Errorf("name: is missing in the configuration; the first node needs one: %w", cairn.ErrInvalid)
	}
	if err := checkPoolOwners(config, ""); err != nil {
		return nil, err
	}
	_, err := cluster.Init(cluster.InitConfig{
		DataDir: config.DataDir, NodeName: config.Name, ClusterName: clusterName, Hosts: config.Hosts(), Patience: timeoutScale,
	})
	if err != nil && !isInterruptedClusterInit(config, clusterName, timeoutScale) {
		return nil, err
	}
	return AdminConfig(config)
}

// isInterruptedClusterInit reports whether `cairn cluster init` created the data directory with the
// same parameters, and no server has used it yet.
func isInterruptedClusterInit(config Config, clusterName string, timeoutScale int) bool {
	_, err := os.Lstat(filepath.Join(config.DataDir, "raft"))
	return errors.Is(err, fs.ErrNotExist) && IsFounder(config, clusterName, timeoutScale)
}

// IsFounder reports whether `cairn cluster init` created the data directory with these parameters.
func IsFounder(config Config, clusterName string, timeoutScale int) bool {
	id, err := cluster.DescribeIdentity(config.DataDir)
	return err == nil && id.Founder != nil && id.Name == config.Name && id.Cluster.Name == clusterName && id.Patience == timeoutScale
}

// InspectToken returns the node name in a join token, which may be empty, and the addresses of the
// cluster's members.
func InspectToken(text string) (name string, addresses []string, _ error) {
	token, err := cluster.ParseToken(text)
	return token.Name, token.Addresses, err
}

// Join adds this machine to a cluster, using a join token that the cluster issued. An interrupted
// join can be retried with the same token.
func Join(ctx context.Context, config Config, text string) error {
	return join(ctx, config, text, false)
}

// JoinAsWitness is like Join, but makes the machine the cluster's witness.
func JoinAsWitness(ctx context.Context, config Config, text string) error {
	if err := config.CheckForWitness(); err != nil {
		return err
	}
	return join(ctx, config, text, true)
}

func join(ctx context.Context, config Config, text string, isWitness bool) error {
	token, err := cluster.ParseToken(text)
	if err != nil {
		return err
	}
	if id, err := cluster.DescribeIdentity(config.DataDir); err == nil && id.Founder != nil && id.Cluster.ID != token.Cluster {
		return fmt.Errorf("data directory %s: %w", config.DataDir, ErrOwnCluster)
	}
	if config.Name != "" && token.Name != "" && config.Name != token.Name {
		return fmt.Errorf("token: is for node %s, but the configuration is for %s: %w", token.Name, config.Name, cairn.ErrPrecondition)
	}
	if err := checkPoolOwners(config, token.Node); err != nil {
		return err
	}
	secret, err := config.UnlockSecret(ctx)
	if err != nil {
		return err
	}
	_, err = cluster.Join(ctx, cluster.JoinConfig{DataDir: config.DataDir, Token: text, Name: config.Name, Hosts: config.Hosts(), IsWitness: isWitness, UnlockSecret: secret})
	if !errors.Is(err, cairn.ErrExists) {
		return err
	}
	config, _ = config.Unlock(ctx, nil) // Without its key, the directory counts as that of another node.
	id, loadErr := config.OpenIdentity()
	switch {
	case loadErr == nil && id.Cluster.ID == token.Cluster && (isWitness != id.IsWitness || isWitness && id.Node != token.Node):
		return fmt.Errorf("data directory %s: belongs to node %s; if that is the witness or has left the cluster, stop its server, delete the directory, and join again: %w", config.DataDir, id.Name, cairn.ErrExists)
	case loadErr != nil || id.Node != token.Node || id.Cluster.ID != token.Cluster:
		return err
	case config.Name != "" && config.Name != id.Name:
		return fmt.Errorf("token: this machine has already used it as node %s; join with that name: %w", id.Name, cairn.ErrPrecondition)
	case id.Incarnation() < token.Incarnation:
		return fmt.Errorf("data directory %s: holds the obsolete state of node %s from before it was declared lost; move it away, and join again: %w",
			config.DataDir, id.Name, cairn.ErrExists)
	}
	return nil // An earlier run joined, but was killed before it reported success.
}

// OpenRecovery opens the data directory of a stopped server in order to recover from the loss of
// other nodes.
func OpenRecovery(config Config) (*cluster.Recovery, error) {
	return cluster.NewRecoveryWithKey(config.DataDir, config.key, slog.New(slog.DiscardHandler))
}

// FetchBackup requests a backup of the cluster's state from the local server.
func FetchBackup(ctx context.Context, config Config) ([]byte, error) {
	return cluster.FetchBackupWithKey(ctx, config.DataDir, config.key, config.advertisedAddress(config.Listen))
}

// Restore prepares to restore a cluster from a backup, with this machine as the node called name.
// If name is empty, it uses the name in the configuration.
func Restore(config Config, backup *cluster.Backup, name string, now time.Time) *cluster.Restore {
	return &cluster.Restore{
		Backup: backup, Node: cmp.Or(name, config.Name), DataDir: config.DataDir, HasOwnRepositories: len(config.Backups) > 0,
		Advertise: config.advertisedAddress(config.Listen), Hosts: config.Hosts(), Now: now, Logger: slog.New(slog.DiscardHandler),
	}
}

// Joined reports whether the data directory contains a node identity.
func Joined(config Config) (bool, error) {
	_, err := cluster.DescribeIdentity(config.DataDir)
	if errors.Is(err, cairn.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// AdminConfig returns the client configuration of the first administrator. Only the node that
// created the cluster has it.
func AdminConfig(config Config) ([]byte, error) {
	admin, err := identity.OpenAdmin(config.DataDir, config.key)
	if err != nil {
		return nil, err
	}
	return client.Config{
		Addresses: []string{config.advertisedAddress(config.Listen)},
		CA:        admin.AuthorityPEM, Certificate: admin.CertificatePEM, Key: admin.KeyPEM,
	}.TOML(), nil
}
