// Package settings applies the cluster's protocols and backup repositories on a running node, and
// keeps a copy of them for its next start. See DESIGN.md.
package settings

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// An attempt to apply a setting may take attemptTimeout. The delay between attempts doubles from
// minRetry to maxRetry.
const (
	attemptTimeout = 30 * time.Second
	minRetry       = time.Second
	maxRetry       = 15 * time.Second
)

// Cluster is the node's member of the cluster.
type Cluster interface {
	Machine() *fsm.Machine
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// File is the node's configuration file.
type File interface {
	// HasSection reports whether the file replaces the cluster's setting.
	HasSection(section string) bool
	// CheckOverride returns an error if the file's section is less secure than row, which may be nil.
	CheckOverride(row *cairn.Setting) error
}

// Reconciler makes a node follow the cluster's settings.
type Reconciler struct {
	Node         cairn.NodeID
	IsFounder    bool // the node has created the cluster
	Cluster      Cluster
	Store        *Store
	File         File
	Servers      Servers
	Repositories *Repositories
	// RunDeletions deletes the backups of a repository on request, until ctx is done.
	RunDeletions func(ctx context.Context, repository string)
	RecordResult func(cairn.LoopID, error)
	Logger       *slog.Logger

	switching sync.Mutex // held while a protocol is started or stopped
}

// waitingError means that a setting is accepted, but that the node keeps its old values for now.
type waitingError struct{ error }

// worker applies one version of a section's setting.
type worker struct {
	updatedAt int64
	cancel    context.CancelFunc
	done      chan struct{}
}

// Run applies the cluster's settings until ctx ends. The node's state must be current. Each section
// has its own goroutine, so a repository that hangs delays nothing else.
func (r *Reconciler) Run(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer r.Cluster.Machine().Subscribe(func(changes []fsm.Change) {
		if changes == nil || slices.ContainsFunc(changes, func(c fsm.Change) bool { return c.Table == fsm.TableSettings }) {
			select {
			case changed <- struct{}{}:
			default: // A signal is already pending.
			}
		}
	})()
	var running sync.WaitGroup
	defer running.Wait()
	workers := make(map[string]worker)
	for {
		v := r.Cluster.Machine().View()
		sections := slices.AppendSeq(slices.Collect(maps.Keys(workers)), maps.Keys(r.Store.savedRows()))
		for row := range v.Settings() {
			sections = append(sections, row.Section)
		}
		for _, section := range sections {
			row := v.Setting(section)
			old, isRunning := workers[section]
			if row == nil && (!isRunning || old.updatedAt == firstVersion) {
				row = r.findFirstProtocol(v, section)
			}
			if isRunning && old.updatedAt == updatedAt(row) {
				continue
			}
			working, cancel := context.WithCancel(ctx)
			done := make(chan struct{})
			workers[section] = worker{updatedAt(row), cancel, done}
			running.Go(func() {
				defer close(done)
				if isRunning {
					old.cancel()
					<-old.done
				}
				r.runSection(working, section, row)
			})
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// runSection applies a section's setting, or removes it if row is nil. It retries until ctx ends.
func (r *Reconciler) runSection(ctx context.Context, section string, row *cairn.Setting) {
	name, isRepository := (&cairn.Setting{Section: section}).Repository()
	// A separate instance, because no retry helps: the node reads these sections only at its start.
	r.RecordResult(cairn.LoopID{Loop: cairn.LoopSetting, Instance: section + " in file"}, r.File.CheckOverride(row))
	apply := func(ctx context.Context) error {
		switch {
		case r.File.HasSection(section):
			// The file may lose its section before the next start, which then waits for the cluster's.
			return r.Store.save(section, nil)
		case isRepository:
			return r.Repositories.apply(ctx, section, row)
		case updatedAt(row) == firstVersion && r.IsFounder:
			return r.enableInCluster(ctx, section)
		}
		return r.applyProtocol(ctx, cairn.Protocol(section), row)
	}
	if r.retry(ctx, section, row, apply); ctx.Err() != nil {
		return
	}
	r.Logger.Info("setting of the cluster is applied", "section", section, "removed", row == nil)
	if !isRepository || row == nil || r.File.HasSection(section) {
		return
	}
	var deleting sync.WaitGroup
	defer deleting.Wait()
	deleting.Go(func() { r.RunDeletions(ctx, name) })
	for ctx.Err() == nil {
		waitForRepositoryCheck(ctx, row.Values[cairn.SettingLocation])
		r.retry(ctx, section, row, apply)
	}
}

// retry calls apply until it succeeds or ctx ends, and records each result.
func (r *Reconciler) retry(ctx context.Context, section string, row *cairn.Setting, apply func(context.Context) error) {
	for delay := minRetry; ctx.Err() == nil; delay = min(2*delay, maxRetry) {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := apply(attempt)
		cancel()
		if ctx.Err() != nil {
			return
		}
		if r.record(section, row, err); err == nil {
			return
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
	}
}

func (r *Reconciler) record(section string, row *cairn.Setting, err error) {
	state := State{State: cairn.SettingApplied, UpdatedAt: updatedAt(row)}
	if err != nil {
		state.State, state.Reason = cairn.SettingFailed, DescribeFailure(err)
		if _, ok := errors.AsType[waitingError](err); ok {
			state.State = cairn.SettingWaiting
		}
		err = fmt.Errorf("%s: %s", (&cairn.Setting{Section: section}).Ref(), state.Reason)
	}
	if state.UpdatedAt == firstVersion { // The API compares it with the cluster's, which has none.
		state.UpdatedAt = 0
	}
	r.Store.setState(section, state, row == nil && err == nil)
	r.RecordResult(cairn.LoopID{Loop: cairn.LoopSetting, Instance: section}, err)
}

// DescribeFailure returns the text of an error without the name of its class at the end.
func DescribeFailure(err error) string {
	text := err.Error()
	for _, class := range []error{cairn.ErrInUse, cairn.ErrInvalid, cairn.ErrNotFound, cairn.ErrNotSupported, cairn.ErrPrecondition} {
		text = strings.TrimSuffix(text, ": "+class.Error())
	}
	return text
}
