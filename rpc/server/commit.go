package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxTokenLength limits idempotency tokens, because the state machine stores them.
const maxTokenLength = 128

// viewForRead returns the cluster state from which to serve a read. The view is linearizable unless
// the request allows a stale read. After a linearizable read, it also checks that the caller's
// credential has not been revoked.
func (s *Server) viewForRead(ctx context.Context, read *pb.Read) (*fsm.View, error) {
	if read.GetStale() {
		return s.cfg.State.View(), nil
	}
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return nil, cairn.CauseNoCurrentState.Wrap(fmt.Errorf("this node cannot read the current state; a stale read returns its last known state: %w", wrapDeadlineAsTimeout(err)))
	}
	return v, callerOf(ctx).recheckRights(v, s.nowNanos())
}

// wrapDeadlineAsTimeout adds cairn.ErrTimeout to a context deadline error that wraps no sentinel
// yet. It returns other errors unchanged.
func wrapDeadlineAsTimeout(err error) error {
	for _, sentinel := range cairn.Sentinels() {
		if errors.Is(err, sentinel) {
			return err
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", err, cairn.ErrTimeout)
	}
	return err
}

// change describes how to turn a mutating API request into a Raft command.
type change struct {
	mutation *pb.Mutation
	// build creates the command from a linearizable view. It resolves the names in the request and
	// places new replicas.
	build func(v *fsm.View) (fsm.Command, error)
	// replay rebuilds the command of a retried request from the ID of the affected resource. It is
	// the fallback if the build function fails. A retry can fail to build merely because the first
	// attempt succeeded: the share is already deleted, has its new name, or took the last free
	// space.
	replay func(id string) fsm.Command
	// buildLocal optionally creates the command from the node's possibly stale local state. It is
	// tried before the build function. It may rely only on facts that the state machine validates
	// again, and must return an error if it needs other facts.
	buildLocal func(v *fsm.View) (fsm.Command, error)
}

// fixedChange returns a change whose command does not depend on the state.
func fixedChange(m *pb.Mutation, cmd fsm.Command) change {
	return change{mutation: m, build: func(*fsm.View) (fsm.Command, error) { return cmd, nil }, replay: func(string) fsm.Command { return cmd }}
}

// outcome is the result of a committed change or a dry run.
type outcome struct {
	id       string      // ID of the object that the command returned
	cmd      fsm.Command // command that was applied or dry-run
	view     *fsm.View   // state that includes the change, unless it was a dry run
	isDryRun bool
	// replayed is true if the idempotency token was already known, so that this is the first
	// attempt's result.
	replayed bool
	task     cairn.TaskID // ID of the task that the command started or joined; empty if none
}

// commitMutation builds the command for a mutating request and applies it through Raft, or dry-runs
// it. This node must be the leader.
func (s *Server) commitMutation(ctx context.Context, c change) (outcome, error) {
	meta, err := s.commandMeta(ctx, c.mutation)
	if err != nil {
		return outcome{}, err
	}
	v, cmd, err := s.buildCommand(ctx, c)
	if err != nil {
		if cmd = s.commandForRetry(v, meta, c); cmd == nil {
			return outcome{}, err
		}
	}
	if fsm.NeedsTaskID(cmd) {
		meta.Task = cairn.TaskID(newID())
	}
	if err := s.limitExternalMember(callerOf(ctx), &meta, cmd); err != nil {
		return outcome{}, err
	}
	if err := s.confirmSurvivors(ctx, v, meta, cmd); err != nil {
		return outcome{}, err
	}
	if c.mutation.GetDryRun() {
		result := s.cfg.State.Machine().DryRun(meta, cmd)
		return outcome{result.ID, cmd, v, true, result.Replayed, result.Task}, cmp.Or(result.Err, callerOf(ctx).checkRetryResultVisible(v, result))
	}
	result, err := s.cfg.State.Apply(ctx, meta, cmd)
	if err == nil {
		err = result.Err
	}
	if err != nil {
		return outcome{}, wrapDeadlineAsTimeout(err)
	}
	if v, err = s.viewAtIndex(ctx, result.Index); err == nil {
		err = callerOf(ctx).checkRetryResultVisible(v, result)
	}
	return outcome{result.ID, cmd, v, false, result.Replayed, result.Task}, err
}

// confirmSurvivors rejects a command that discards a replica, unless those that remain confirm their
// data.
func (s *Server) confirmSurvivors(ctx context.Context, v *fsm.View, meta fsm.Meta, cmd fsm.Command) error {
	survivors := v.Survivors(cmd)
	if len(survivors) == 0 || s.cfg.ConfirmSurvivors == nil {
		return nil
	}
	// The state machine's rejections are more specific, and a retry discards nothing.
	if result := s.cfg.State.Machine().DryRun(meta, cmd); result.Err != nil || result.Replayed {
		return result.Err
	}
	return s.cfg.ConfirmSurvivors(ctx, v, survivors)
}

// verifiesFirst reports whether a removal or retype must verify the data that remains.
func (s *Server) verifiesFirst(v *fsm.View) bool {
	return s.cfg.CanVerify && v.CommandVersion() >= fsm.VerificationVersion
}

// viewWithChange returns a state that includes the change, even if it was a dry run. The response
// can then show what the state machine would choose, such as a segment.
func (s *Server) viewWithChange(ctx context.Context, out outcome) (*fsm.View, error) {
	if !out.isDryRun || out.replayed {
		return out.view, nil
	}
	draft := s.cfg.State.Machine().Draft()
	result := draft.Try(fsm.Meta{At: s.nowNanos(), Creator: callerOf(ctx).creator()}, out.cmd)
	return draft.View, result.Err
}

// checkRetryResultVisible rejects a retried request if the caller may no longer see the resource
// that the first attempt returned. For example, the share may have been transferred to another
// project, or the first attempt had other rights. The response would otherwise reveal the
// resource's current state.
func (c *caller) checkRetryResultVisible(v *fsm.View, result fsm.Result) error {
	if !result.Replayed {
		return nil
	}
	if g := v.Group(cairn.GroupID(result.ID)); g != nil && !c.canSee(g.Project) {
		return objectDeletedError(cairn.KindGroup, result.ID)
	}
	if groupSnap := v.GroupSnapshot(cairn.GroupSnapshotID(result.ID)); groupSnap != nil && !c.canSee(groupSnap.Project) {
		return objectDeletedError(cairn.KindGroupSnapshot, result.ID)
	}
	kind, share := cairn.KindShare, cairn.ShareID(result.ID)
	if snap := v.Snapshot(cairn.SnapshotID(result.ID)); snap != nil {
		kind, share = cairn.KindSnapshot, snap.Share
	} else if rule := v.Rule(cairn.RuleID(result.ID)); rule != nil {
		kind, share = cairn.KindRule, rule.Share
	} else if replica := v.Replica(cairn.ReplicaID(result.ID)); replica != nil {
		kind, share = cairn.KindReplica, replica.Share
	}
	if row := v.Share(share); row != nil && !c.canSee(row.Project) {
		return objectDeletedError(kind, result.ID)
	}
	return nil
}

// commandForRetry rebuilds the command of a request that was already applied under the same
// idempotency token. It returns nil for any other request. The resource may have been deleted or
// renamed since, so its ID comes from the result stored for the token.
func (s *Server) commandForRetry(v *fsm.View, meta fsm.Meta, c change) fsm.Command {
	id, known := v.Request(meta.Token)
	if !known {
		return nil
	}
	cmd := c.replay(id)
	if result := s.cfg.State.Machine().DryRun(meta, cmd); result.Err != nil || !result.Replayed {
		return nil
	}
	return cmd
}

// buildCommand creates the Raft command for a mutating request. It first tries c.buildLocal, if
// set, on the node's local state. Otherwise, or if that fails, it builds from a linearizable read,
// because stale state cannot prove whether a resource exists.
func (s *Server) buildCommand(ctx context.Context, c change) (*fsm.View, fsm.Command, error) {
	if c.buildLocal != nil {
		v := s.cfg.State.View()
		if cmd, err := c.buildLocal(v); err == nil {
			return v, cmd, nil
		}
	}
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return s.cfg.State.View(), nil, wrapDeadlineAsTimeout(err)
	}
	cmd, err := c.build(v)
	return v, cmd, err
}

// commandMeta returns a command's metadata: the idempotency token, the time, and the caller's
// identity and address.
func (s *Server) commandMeta(ctx context.Context, m *pb.Mutation) (fsm.Meta, error) {
	token := m.GetToken()
	if len(token) > maxTokenLength {
		return fsm.Meta{}, fmt.Errorf("idempotency token: has %d characters, at most %d are allowed: %w", len(token), maxTokenLength, cairn.ErrInvalid)
	}
	who := callerOf(ctx)
	meta := fsm.Meta{Token: token, At: s.nowNanos(), Actor: who.claim.String(), Address: who.address, Via: who.via, Fingerprint: requestHashOf(ctx), Creator: who.creator()}
	if who.isConfined {
		meta.Project = who.rights.defaultProject
	}
	return meta, nil
}

// viewAtIndex returns a state that includes the log entry with the given index. Pass latestIndex to
// force a linearizable read.
func (s *Server) viewAtIndex(ctx context.Context, index uint64) (*fsm.View, error) {
	if v := s.cfg.State.View(); v.Index() >= index {
		return v, nil
	}
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("the change is committed, but cannot be read back (%v): %w", err, cairn.ErrUnknownOutcome)
	}
	return v, nil
}

const latestIndex uint64 = math.MaxUint64

// newID returns a new UUIDv7, so that IDs sort by creation time.
func newID() string { return uuid.Must(uuid.NewV7()).String() }

// isID reports whether text has the form of an ID. Names may not have that form.
func isID(text string) bool { return len(text) == 36 && uuid.Validate(text) == nil }

// isSnapshotID also accepts the ID of a snapshot from a recovery: a replica's ID and an epoch.
func isSnapshotID(text string) bool {
	id, epoch := text[:min(36, len(text))], text[min(36, len(text)):]
	_, err := strconv.ParseInt(epoch, 10, 64)
	return isID(id) && (epoch == "" || epoch[0] == '-' && err == nil)
}

// objectDeletedError returns the error for a change that succeeded, but whose object no longer
// exists.
func objectDeletedError(kind cairn.Kind, id string) error {
	return fmt.Errorf("%s %s: the request was carried out, but the object no longer exists: %w", kind, id, cairn.ErrNotFound)
}
