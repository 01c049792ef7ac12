package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	pollInterval  = 500 * time.Millisecond
	updateTimeout = 30 * time.Second
	// rewriteWait limits the wait for another deletion, prune or repair.
	rewriteWait = time.Minute
	// repairWait limits how long a backup waits for a repair. It then ends with a warning, or fails
	// if a pack is corrupt.
	repairWait = 5 * time.Minute
	maxHosts   = 16
)

// Member is a node's access to the replicated state.
type Member interface {
	View() *fsm.View
	ReadView(ctx context.Context) (*fsm.View, error)
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
	// LeaseValid reports whether the node is in contact with a leader.
	LeaseValid() bool
}

// sharedState coordinates this node's use of a repository with that of the other nodes. It is nil
// without a cluster, and while a node runs an earlier release.
type sharedState struct {
	member   Member
	self     cairn.NodeID
	name, id string

	rewriting sync.Mutex // held while this node is the rewriter
	listing   listing

	mu        sync.Mutex
	locksSeen map[string]time.Time
}

func (s *sharedState) rowIn(v *fsm.View) *cairn.RepositoryState {
	if row := v.RepositoryState(s.name, s.id); row != nil {
		return row
	}
	return &cairn.RepositoryState{Name: s.name, ID: s.id, Requested: 1, PartAt: time.Now().UnixNano()}
}

func (s *sharedState) row() *cairn.RepositoryState {
	if s == nil {
		return &cairn.RepositoryState{}
	}
	return s.rowIn(s.member.View())
}

func (s *sharedState) readView(ctx context.Context) (*fsm.View, error) {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	return s.member.ReadView(ctx)
}

// update changes the repository's row atomically. It may call change several times, and change must
// not modify the elements of slices.
func (s *sharedState) update(ctx context.Context, change func(*cairn.RepositoryState)) error {
	return s.submit(ctx, func(c *fsm.UpdateRepository) { change(&c.State) })
}

// submit is like update, but change can also remember and forget backups.
func (s *sharedState) submit(ctx context.Context, change func(*fsm.UpdateRepository)) error {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	for {
		view, err := s.member.ReadView(ctx)
		if err != nil {
			return err
		}
		old := s.rowIn(view)
		c := &fsm.UpdateRepository{Node: s.self, State: *old}
		if change(c); len(c.Remember)+len(c.Forget) == 0 && reflect.DeepEqual(&c.State, old) {
			return nil
		}
		c.State.Owner = cmp.Or(c.State.Owner, s.self)
		switch err := propose(ctx, s.member, c); {
		case err == nil:
			_, err = s.member.ReadView(ctx) // The caller's next local read must see the change.
			return err
		case !errors.Is(err, cairn.ErrStale):
			return err
		}
	}
}

func propose(ctx context.Context, member Member, c *fsm.UpdateRepository) error {
	c.State.Known = nil
	result, err := member.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(c.Node)}, c)
	return cmp.Or(err, result.Err)
}

func requestVerification(row *cairn.RepositoryState, depth cairn.VerifyDepth) {
	row.Requested, row.Depth = row.Requested+1, max(row.Depth, depth)
	if depth > cairn.VerifyRoutine {
		row.Urgent = row.Requested
	}
}

func isUp(v *fsm.View, id cairn.NodeID) bool {
	node := v.Node(id)
	return node != nil && node.State != cairn.NodeDown
}

// tasks returns the running tasks of one kind that use the repository.
func (s *sharedState) tasks(v *fsm.View, kind cairn.TaskKind) (found []*cairn.Task) {
	for task := range v.RunningTasks("") {
		if task.Kind == kind && task.Repository == s.name {
			found = append(found, task)
		}
	}
	return found
}

// isCopying reports whether a node that is up copies data for a task of that kind.
func (s *sharedState) isCopying(v *fsm.View, kind cairn.TaskKind) bool {
	return slices.ContainsFunc(s.tasks(v, kind), func(t *cairn.Task) bool { return t.Step == fsm.RestoreCopying && isUp(v, t.Node) })
}

func (s *sharedState) mayPeerHoldLock(isExclusive bool) bool {
	if s == nil {
		return false
	}
	if rewriter := s.row().Rewriter; isExclusive {
		return rewriter != "" && rewriter != s.self
	}
	return slices.ContainsFunc(s.tasks(s.member.View(), cairn.TaskBackup), func(t *cairn.Task) bool { return t.Node != "" && t.Node != s.self })
}

func (s *sharedState) isNodeHost(host string) bool {
	return s != nil && (slices.Contains(s.row().Hosts, host) || s.member.View().NodeByName(host) != nil)
}

// observeLocks returns how long this node has known each of the repository's locks.
func (s *sharedState) observeLocks(ids []string) map[string]time.Duration {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	seen, ages := make(map[string]time.Time), make(map[string]time.Duration)
	for _, id := range ids {
		seen[id] = cmp.Or(s.locksSeen[id], time.Now())
		ages[id] = time.Since(seen[id])
	}
	s.locksSeen = seen
	return ages
}

// await waits for a quorum, and until the repository's row satisfies isReady.
func (s *sharedState) await(ctx context.Context, isReady func(*fsm.View, *cairn.RepositoryState) bool) error {
	if s == nil {
		return nil
	}
	view, err := actors.AwaitQuorum(ctx, s.readView)
	for ; err == nil && !isReady(view, s.rowIn(view)); view = s.member.View() {
		err = pause(ctx, pollInterval)
	}
	return err
}

// awaitRepair keeps a backup from referring to data that is known to be lost.
func (r *Repository) awaitRepair(ctx context.Context) error {
	defer r.setWait("")
	start := time.Now()
	return r.shared.await(ctx, func(_ *fsm.View, row *cairn.RepositoryState) bool {
		r.setWait("the repair of repository " + r.Name)
		return !row.NeedsRepair && (row.Doubt == "" || row.Depth == cairn.VerifyRoutine) || row.Failure != "" || time.Since(start) > repairWait
	})
}

// awaitNoRewriter waits until no node removes files. The caller's task must already be copying.
func (r *Repository) awaitNoRewriter(ctx context.Context) error {
	defer r.setWait("")
	return r.shared.await(ctx, func(v *fsm.View, row *cairn.RepositoryState) bool {
		r.setWait("the end of a deletion in repository " + r.Name)
		return !isUp(v, row.Rewriter)
	})
}

// rewrite runs work, which removes files from the repository, while this node is the only rewriter.
func (s *sharedState) rewrite(ctx context.Context, work func(context.Context) error) error {
	if s == nil {
		return work(ctx)
	}
	for start := time.Now(); time.Since(start) < rewriteWait; {
		if hasRun, err := s.tryRewrite(ctx, work); hasRun || err != nil {
			return err
		}
		if err := pause(ctx, pollInterval); err != nil {
			return err
		}
	}
	return fmt.Errorf("repository %s: is being pruned or repaired; try again later: %w", s.name, cairn.ErrBusy)
}

func (s *sharedState) tryRewrite(ctx context.Context, work func(context.Context) error) (isAcquired bool, err error) {
	host, err := os.Hostname()
	if err != nil || !s.rewriting.TryLock() {
		return false, err
	}
	defer s.rewriting.Unlock()
	err = s.update(ctx, func(row *cairn.RepositoryState) {
		if isAcquired = row.Rewriter == s.self || !isUp(s.member.View(), row.Rewriter); !isAcquired {
			return
		}
		row.Rewriter, row.Rewrites = s.self, row.Rewrites+1
		if !slices.Contains(row.Hosts, host) {
			row.Hosts = append([]string{host}, row.Hosts[:min(len(row.Hosts), maxHosts-1)]...)
		}
	})
	if err != nil || !isAcquired {
		return false, err
	}
	return true, cmp.Or(work(ctx), s.endRewrite(ctx))
}

// endRewrite needs the mutex rewriting.
func (s *sharedState) endRewrite(ctx context.Context) error {
	return s.update(ctx, func(row *cairn.RepositoryState) {
		if row.Rewriter == s.self {
			row.Rewriter, row.Rewrites = "", row.Rewrites+1
		}
	})
}

// rewriteData is like rewrite, for work that moves data which a restore may read. It interrupts the
// work for a restore, and if this node could miss the start of one.
func (s *sharedState) rewriteData(ctx context.Context, work func(context.Context) error) error {
	if s == nil {
		return work(ctx)
	}
	mustYield := func() bool { return !s.member.LeaseValid() || s.isCopying(s.member.View(), cairn.TaskRestore) }
	busy := fmt.Errorf("repository %s: a restore may be reading it: %w", s.name, cairn.ErrBusy)
	return s.rewrite(ctx, func(ctx context.Context) error {
		if mustYield() {
			return busy
		}
		ctx, interrupt := context.WithCancelCause(ctx)
		defer interrupt(nil)
		go func() {
			for pause(ctx, pollInterval) == nil {
				if mustYield() {
					interrupt(busy)
				}
			}
		}()
		if err := work(ctx); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		return nil
	})
}
