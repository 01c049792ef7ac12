package node

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/internal/claims"
)

const (
	backupDeletionTimeout = 6 * time.Hour // allows for freeing the space in a large repository
	notificationTimeout   = 20 * time.Second
)

// runClaimedTasks runs the tasks of the services that this node is configured for, until ctx ends.
func (n *Node) runClaimedTasks(ctx context.Context) {
	replica.WaitForLogCatchUp(ctx, n.member, announceInterval)
	var running sync.WaitGroup
	for name := range n.config.Backups {
		running.Go(func() { n.runBackupDeletions(ctx, name) })
	}
	if c := n.config.OpenStack; c != nil && c.Keystone != nil {
		running.Go(func() {
			n.runClaims(ctx, claims.Runner{Kind: cairn.TaskNotify, Attempt: n.openStack.NotifyNova, Timeout: notificationTimeout})
		})
	}
	running.Wait()
}

func (n *Node) runBackupDeletions(ctx context.Context, repository string) {
	n.runClaims(ctx, claims.Runner{Kind: cairn.TaskDeleteBackup, Repository: repository, Attempt: n.deleteBackup, Timeout: backupDeletionTimeout})
}

func (n *Node) runClaims(ctx context.Context, r claims.Runner) {
	r.Node, r.Cluster, r.Logger = n.member.Identity().Node, n.member, n.logger
	r.Run(ctx)
}

func (n *Node) deleteBackup(ctx context.Context, task *cairn.Task) error {
	if err := n.backups.Delete(ctx, task.Repository, task.Backup); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return nil // An earlier attempt has deleted it.
}
