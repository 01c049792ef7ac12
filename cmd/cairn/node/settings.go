package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// An attempt to apply a setting may take settingTimeout. The delay between attempts doubles from
// minSettingRetry to maxSettingRetry.
const (
	settingTimeout  = 30 * time.Second
	minSettingRetry = time.Second
	maxSettingRetry = 15 * time.Second
)

// waitingError means that a setting is accepted, but that the node keeps its old values for now.
type waitingError struct{ error }

// settingWorker applies one version of a section's setting.
type settingWorker struct {
	updatedAt int64
	cancel    context.CancelFunc
	done      chan struct{}
}

// followSettings applies the cluster's settings until ctx ends. The node's state must be current.
// Each section has its own goroutine, so a repository that hangs delays nothing else.
func (n *Node) followSettings(ctx context.Context, group *errgroup.Group) {
	changed := make(chan struct{}, 1)
	defer n.member.Machine().Subscribe(func(changes []fsm.Change) {
		if changes == nil || slices.ContainsFunc(changes, func(c fsm.Change) bool { return c.Table == fsm.TableSettings }) {
			select {
			case changed <- struct{}{}:
			default: // A signal is already pending.
			}
		}
	})()
	workers := make(map[string]settingWorker)
	for {
		v := n.member.View()
		sections := slices.AppendSeq(slices.Collect(maps.Keys(workers)), maps.Keys(n.settings.savedRows()))
		for row := range v.Settings() {
			sections = append(sections, row.Section)
		}
		for _, section := range sections {
			row := v.Setting(section)
			old, isRunning := workers[section]
			if isRunning && old.updatedAt == updatedAt(row) {
				continue
			}
			working, cancel := context.WithCancel(ctx)
			done := make(chan struct{})
			workers[section] = settingWorker{updatedAt(row), cancel, done}
			group.Go(func() error {
				defer close(done)
				if isRunning {
					old.cancel()
					<-old.done
				}
				n.runSetting(ctx, working, group, section, row)
				return nil
			})
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// runSetting applies a section's setting, or removes it if row is nil. It retries until working ends.
// The servers that it starts run until serving ends.
func (n *Node) runSetting(serving, working context.Context, group *errgroup.Group, section string, row *cairn.Setting) {
	name, isRepository := (&cairn.Setting{Section: section}).Repository()
	// A separate instance, because no retry helps: the node reads these sections only at its start.
	n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopSetting, Instance: section + " in file"}, n.config.checkOverride(row))
	apply := func(ctx context.Context) error {
		switch {
		case n.config.hasSection(section):
			// The file may lose its section before the next start, which then waits for the cluster's.
			return n.settings.save(section, nil)
		case isRepository:
			return n.applyRepository(ctx, section, row)
		}
		return n.applyProtocol(serving, ctx, group, cairn.Protocol(section), row)
	}
	if n.retrySetting(working, section, row, apply); working.Err() != nil {
		return
	}
	n.logger.Info("setting of the cluster is applied", "section", section, "removed", row == nil)
	if !isRepository || row == nil || n.config.hasSection(section) {
		return
	}
	var deleting sync.WaitGroup
	defer deleting.Wait()
	deleting.Go(func() { n.runBackupDeletions(working, name) })
	for working.Err() == nil {
		waitForRepositoryCheck(working, row.Values[cairn.SettingLocation])
		n.retrySetting(working, section, row, apply)
	}
}

// retrySetting calls apply until it succeeds or ctx ends, and records each result.
func (n *Node) retrySetting(ctx context.Context, section string, row *cairn.Setting, apply func(context.Context) error) {
	for delay := minSettingRetry; ctx.Err() == nil; delay = min(2*delay, maxSettingRetry) {
		attempt, cancel := context.WithTimeout(ctx, settingTimeout)
		err := apply(attempt)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if n.recordSetting(section, row, err); err == nil {
			return
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

func (n *Node) recordSetting(section string, row *cairn.Setting, err error) {
	state, reason := cairn.SettingApplied, ""
	if err != nil {
		state, reason = cairn.SettingFailed, describeFailure(err)
		if _, ok := errors.AsType[waitingError](err); ok {
			state = cairn.SettingWaiting
		}
		err = fmt.Errorf("%s: %s", (&cairn.Setting{Section: section}).Ref(), reason)
	}
	n.settings.setState(section, row, state, reason)
	n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopSetting, Instance: section}, err)
}

// applyProtocol makes the node serve a protocol with the values of row, or stop it if row is nil. A
// running server stays as it is until the new values have passed the checks and no client uses it.
func (n *Node) applyProtocol(serving, ctx context.Context, group *errgroup.Group, protocol cairn.Protocol, row *cairn.Setting) error {
	n.switching.Lock()
	defer n.switching.Unlock()
	section := string(protocol)
	if old := n.settings.allInEffect()[section]; hasSameEffect(old, row) {
		if err := n.settings.save(section, row); err != nil || row == nil {
			return err
		}
		// Share servers may have accepted the values that this setting undoes.
		if err := n.setShareServerProtocol(old); errors.Is(err, cairn.ErrInUse) {
			return keepsOldValuesError(err)
		} else if err != nil {
			return err
		}
		return checkInstalled(ctx, protocol, n.served().config)
	}
	var err error
	if row != nil {
		if err := n.acceptProtocol(ctx, row); err != nil {
			return err
		}
		err = n.setShareServerProtocol(row)
	}
	if err == nil {
		err = n.stopProtocol(ctx, protocol)
	}
	switch {
	case errors.Is(err, cairn.ErrInUse) && row == nil:
		return waitingError{fmt.Errorf("the node keeps the protocol, because %s; enable it again, or delete that", describeFailure(err))}
	case errors.Is(err, cairn.ErrInUse) && protocol == cairn.ProtocolNBD:
		return waitingError{fmt.Errorf("the node keeps the old values, because %s; restart the nodes one at a time", describeFailure(err))}
	case errors.Is(err, cairn.ErrInUse):
		return keepsOldValuesError(err)
	case err != nil:
	case row == nil:
		err = n.settings.save(section, nil)
	default:
		err = n.startClusterProtocol(serving, ctx, group, row)
	}
	// The state "applied" promises that shares can be placed, so it waits for the new pool records.
	if n.publishNodeAndPools(ctx) != nil {
		n.requestNodeRepublish()
	}
	return err
}

func keepsOldValuesError(err error) error {
	return waitingError{fmt.Errorf("the node keeps the old values, because %s; move its active replicas to other nodes, or restart it", describeFailure(err))}
}

// acceptProtocol checks a setting against this machine, and saves it for the next start.
func (n *Node) acceptProtocol(ctx context.Context, row *cairn.Setting) error {
	protocol, running := cairn.Protocol(row.Section), n.served().config
	config, err := running.withProtocol(row)
	if err == nil {
		err = cmp.Or(checkInstalled(ctx, protocol, config), checkPortFree(protocol, config, running), checkPortal(protocol, config), n.checkNFSRoot(protocol, config))
	}
	if err != nil {
		return err
	}
	return n.settings.save(row.Section, row)
}

func (n *Node) startClusterProtocol(serving, ctx context.Context, group *errgroup.Group, row *cairn.Setting) error {
	server, err := n.openClusterProtocol(ctx, row)
	if err != nil {
		return err
	}
	n.actor.SetExporter(server.protocol, n.routedExporter(server))
	n.runProtocol(serving, group, server)
	n.startFileServerWithExports(serving, group, server)
	n.waker.Dispatch(nil)
	return nil
}
