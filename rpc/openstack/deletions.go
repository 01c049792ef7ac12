package openstack

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/cinder"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	deletionPoll       = 2 * time.Second
	maxDeletionBackoff = 5 * time.Minute
	// deletionTimeout allows for freeing the space in a large repository.
	deletionTimeout = 6 * time.Hour
)

// ResumeDeletions carries out the deletions of backups that had to wait for the repository's lock,
// until ctx ends. "documents" yields the documents of a kind from the node's replicated state.
// Every node runs it, so none has to take over from another.
func (h *Handler) ResumeDeletions(ctx context.Context, documents func(kind string) iter.Seq[*cairn.Document]) {
	var attemptedAt time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(deletionPoll + rand.N(deletionPoll)): // Jitter separates the nodes.
		}
		var pending []*cairn.Document
		backoff := maxDeletionBackoff
		for d := range documents(cinder.BackupDeletionKind) {
			// Each attempt runs restic several times, so attempts become rarer with age.
			pending, backoff = append(pending, d), min(backoff, time.Since(time.Unix(0, d.CreatedAt))/4)
		}
		if len(pending) > 0 && time.Since(attemptedAt) >= backoff {
			h.attemptDeletions(ctx, pending)
			attemptedAt = time.Now()
		}
	}
}

// attemptDeletions stops at the first deletion that has to wait. The order is random, so that no
// deletion blocks the others for good.
func (h *Handler) attemptDeletions(ctx context.Context, pending []*cairn.Document) {
	for _, i := range rand.Perm(len(pending)) {
		d := pending[i]
		switch err := h.attemptDeletion(ctx, d); {
		case errors.Is(err, cairn.ErrBusy) || ctx.Err() != nil:
			return
		case err != nil:
			h.config.Logger.Warn("deleting a backup failed and will be retried", "project", d.Project, "user", d.Creator, "document", d.ID, "error", err)
		}
	}
}

func (h *Handler) attemptDeletion(ctx context.Context, d *cairn.Document) error {
	ctx, cancel := context.WithTimeout(ctx, deletionTimeout)
	defer cancel()
	p := server.Principal{User: d.Creator, Project: d.Project, FrontEnd: cairn.ViaOpenStack}
	if k := h.config.Keystone; k != nil {
		p.User, p.Subject = k.User, d.Creator
	}
	caller := rest.Caller{User: d.Creator, Project: string(d.Project), Admin: d.Project == "", Conn: h.config.API.Conn(p)}
	return cinder.ResumeBackupDeletion(rest.NewBackgroundRequest(ctx, caller, h.config.Logger), d.ID)
}
