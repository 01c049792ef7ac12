package shareserver

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// A server that lacks an export answers with "stale file handle" or "bad network name", and
// applications fail. If it is silent, clients retry. So a server's clients are paused while its
// shares arrive or leave.
const (
	// arrivalPause limits how long a share that cannot be exported delays the server's other
	// shares.
	arrivalPause = 20 * time.Second
	// departurePause outlasts a planned promotion, which is cancelled after a minute.
	departurePause = 2 * time.Minute
	// gracePause is the limit for a Ganesha with shares on volumes. It expires the locks of clients
	// that stay away for longer.
	gracePause = 10 * time.Second
)

// pauses holds the functions that resume the clients of one server.
type pauses struct {
	mu      sync.Mutex // locked before Actor.mu
	resumes map[cairn.Protocol]func(context.Context) error
}

// pauseUntilExported pauses the clients of each protocol that has a share without an export.
func (a *Actor) pauseUntilExported(ctx context.Context, id cairn.ShareServerID, in *instance, box Sandbox) (err error) {
	for _, protocol := range []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB} {
		err = errors.Join(err, a.pauseIfIncomplete(ctx, id, in, box, protocol, a.pauseLimit(id, protocol)))
	}
	return err
}

// pauseLimit returns how long a missing share may pause the clients of the protocol.
func (a *Actor) pauseLimit(id cairn.ShareServerID, protocol cairn.Protocol) time.Duration {
	switch {
	case len(volumeShares(a.cfg.Cluster.View(), id, protocol)) == 0:
		return arrivalPause
	case protocol == cairn.ProtocolNFS:
		return gracePause
	}
	return volumeWait
}

// pauseIfIncomplete starts or extends a pause, unless the server exports all its shares.
func (a *Actor) pauseIfIncomplete(ctx context.Context, id cairn.ShareServerID, in *instance, box Sandbox, protocol cairn.Protocol, limit time.Duration) error {
	in.pauses.mu.Lock()
	defer in.pauses.mu.Unlock()
	exporter, ok := box.Exporter(protocol).(drivers.Withholder)
	if !ok || a.exportsAllShares(id, in, protocol) {
		return nil
	}
	resume, err := exporter.Withhold(context.WithoutCancel(ctx), limit)
	if err != nil {
		return fmt.Errorf("%s clients: %w", protocol, err)
	}
	in.pauses.end(ctx, protocol)
	in.pauses.resumes[protocol] = resume
	return nil
}

// resumeIfComplete ends the pause of a protocol once the server exports all its shares.
func (a *Actor) resumeIfComplete(ctx context.Context, id cairn.ShareServerID, in *instance, protocol cairn.Protocol) {
	in.pauses.mu.Lock()
	defer in.pauses.mu.Unlock()
	if in.pauses.resumes[protocol] != nil && a.exportsAllShares(id, in, protocol) {
		in.pauses.end(ctx, protocol)
	}
}

func (p *pauses) end(ctx context.Context, protocol cairn.Protocol) {
	if resume := p.resumes[protocol]; resume != nil {
		_ = resume(ctx) // It fails only if the pause has ended, or ends at its limit.
		delete(p.resumes, protocol)
	}
}

// exportsAllShares reports whether the server stays on this node, and exports each share and
// snapshot of the protocol that a client may have mounted.
func (a *Actor) exportsAllShares(id cairn.ShareServerID, in *instance, protocol cairn.Protocol) bool {
	view := a.cfg.Cluster.View()
	row := view.ShareServer(id)
	if row == nil || !row.RunsOn(a.cfg.Node) {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(in.awaitedShares(view, id, protocol)) > 0 {
		return false
	}
	for share := range view.LiveSharesOfServer(row) {
		if share.Protocol != protocol || share.Status != cairn.StatusAvailable || view.IsStranded(share) {
			continue
		}
		if !in.isServed(drivers.ExportID{Replica: share.Active}) {
			if share.IsOnVolume {
				continue // It is no longer awaited.
			}
			return false
		}
		for rule := range view.AllRulesOf(share.ID) {
			if rule.Snapshot != "" && rule.State == cairn.RuleActive && !in.isServed(drivers.ExportID{Replica: share.Active, Snapshot: rule.Snapshot}) {
				return false
			}
		}
	}
	return true
}

func (s *exportState) isServed(id drivers.ExportID) bool {
	_, isExported := s.exports[id]
	_, isChanging := s.pending[id]
	return isExported && !isChanging
}

// leavesWithServer reports whether a promotion is taking the share and its server to another node.
func leavesWithServer(view *fsm.View, id cairn.ShareID) bool {
	share, task := view.Share(id), view.RunningPromotion(id)
	return share != nil && task != nil && (task.Server != "" || !view.HasSiblings(share))
}
