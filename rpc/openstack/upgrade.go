package openstack

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/cinder"
	"github.com/cairn-storage/cairn/rpc/openstack/internal/rest"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	upgradePoll       = 2 * time.Second
	conversionTimeout = time.Minute
)

// ResumeDeletions converts the deletions of backups that an earlier release has stored into tasks,
// once every node is upgraded. It returns when none is left, or when ctx ends. "documents" yields
// the documents of a kind from the node's replicated state.
func (h *Handler) ResumeDeletions(ctx context.Context, documents func(kind string) iter.Seq[*cairn.Document]) {
	for {
		pause := upgradePoll
		if !h.cloud.IsUpgrading() {
			var err error
			for d := range documents(cinder.BackupDeletionKind) {
				err = cmp.Or(err, h.convertDeletion(ctx, d))
			}
			if err == nil {
				return
			}
			h.config.Logger.Warn("openstack deletion of a backup has no task yet; retrying", "error", err)
			pause = conversionTimeout
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

func (h *Handler) convertDeletion(ctx context.Context, d *cairn.Document) error {
	ctx, cancel := context.WithTimeout(ctx, conversionTimeout)
	defer cancel()
	p := server.Principal{User: d.Creator, Project: d.Project, FrontEnd: cairn.ViaOpenStack}
	if k := h.config.Keystone; k != nil {
		p.User, p.Subject = k.User, d.Creator
	}
	caller := rest.Caller{User: d.Creator, Project: string(d.Project), Admin: d.Project == "", Conn: h.config.API.Conn(p)}
	if err := cinder.ConvertBackupDeletion(rest.NewBackgroundRequest(ctx, caller, h.config.Logger), d.ID); err != nil {
		return fmt.Errorf("%s of user %s: %w", d.Ref(), d.Creator, err)
	}
	return nil
}
