// Package alerts sends the changes of the cluster's health by mail and to webhooks, and heartbeats to
// outside monitors. DESIGN.md explains which node sends what.
package alerts

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
)

const pollInterval = 2 * time.Second

// Cluster is the node's access to the replicated state.
type Cluster interface {
	View() *fsm.View
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Observation is what a node knows about the cluster at one moment.
type Observation struct {
	Targets    []*cairn.Alert
	HasQuorum  bool
	LeaderTerm uint64 // 0 unless this node is the leader, and its state is current
	IsVoter    bool
	IsSpeaker  bool          // whether this node reports a missing leader for the nodes that it reaches
	Health     func() Health // is only called if needed, and caches its result
	// PortFaults are the conditions that may keep the leader from reaching a target.
	PortFaults []cairn.Condition
	// LeaderFailures has the errors that the leader has reported, by the name of the target.
	LeaderFailures map[string]string
}

// Health is the cluster's verdict with its causes.
type Health struct {
	Level      cairn.Health
	Conditions []cairn.Condition
}

// Service sends the alerts of one node. All fields except Webhooks are required.
type Service struct {
	ClusterName, NodeName string

	Dir      string // for the records that need no quorum
	Key      seal.Key
	Cluster  Cluster
	Webhooks map[string]Webhook // those of the node's own file, by name
	// Observe returns nil if the node can conclude nothing at the moment.
	Observe  func(context.Context) *Observation
	NextStep func(cairn.Condition) string
	Record   func(cairn.LoopID, error)
	Logger   *slog.Logger

	failedTests sync.Map // see failedTest
}

// running is the goroutine of a worker.
type running struct {
	updatedAt int64
	inbox     chan *Observation
	stop      func()
}

// Run sends alerts until ctx ends.
func (s *Service) Run(ctx context.Context) {
	workers := make(map[cairn.LoopID]running)
	for name, hook := range s.Webhooks {
		id := cairn.LoopID{Loop: cairn.LoopWebhook, Instance: name + " health"}
		w := &worker{service: s, send: hook.send, own: stream{ledger: s.ledgerFile("webhook-" + name)}}
		workers[id] = s.start(ctx, id, "webhook."+name, w)
	}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		if o := s.Observe(ctx); o != nil && ctx.Err() == nil {
			s.followTargets(ctx, workers, o.Targets)
			for _, r := range workers {
				select {
				case r.inbox <- o:
				default: // The worker is busy, and gets a later observation.
				}
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	for _, r := range workers {
		r.stop()
	}
}

func (s *Service) ledgerFile(name string) fileLedger {
	return fileLedger(filepath.Join(s.Dir, "reported-"+name+".json"))
}

// followTargets runs one worker for the current version of each target.
func (s *Service) followTargets(ctx context.Context, workers map[cairn.LoopID]running, targets []*cairn.Alert) {
	versions := make(map[string]int64)
	for _, row := range targets {
		versions[row.Name] = row.UpdatedAt
	}
	for id, r := range workers {
		if id.Loop != cairn.LoopAlert || versions[id.Instance] == r.updatedAt {
			continue
		}
		r.stop()
		delete(workers, id)
		s.Record(id, nil)
		testErr := s.failedTestOf(&cairn.Alert{Name: id.Instance, UpdatedAt: r.updatedAt}).remove()
		for _, err := range []error{testErr, os.Remove(string(s.ledgerFile("alert-" + id.Instance)))} {
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				s.Logger.Warn("alerts: the record of a former target cannot be deleted", "error", err)
			}
		}
	}
	for _, row := range targets {
		if id := (cairn.LoopID{Loop: cairn.LoopAlert, Instance: row.Name}); workers[id].inbox == nil {
			r := s.start(ctx, id, row.Ref().String(), &worker{
				service: s, name: row.Name, kind: row.Kind, send: s.newSendFunc(row), test: s.failedTestOf(row),
				shared: stream{ledger: rowLedger{s.Cluster, row}}, own: stream{ledger: s.ledgerFile("alert-" + row.Name)},
			})
			r.updatedAt = row.UpdatedAt
			workers[id] = r
		}
	}
}

func (s *Service) start(ctx context.Context, id cairn.LoopID, name string, w *worker) running {
	ctx, cancel := context.WithCancel(ctx)
	inbox := make(chan *Observation)
	var done sync.WaitGroup
	done.Go(func() {
		for wasFailing := false; ; {
			select {
			case o := <-inbox:
				err := w.step(ctx, o)
				if err != nil {
					err = fmt.Errorf("%s: %w", name, err)
				}
				if err != nil && !wasFailing && ctx.Err() == nil { // Without a quorum, only the log has it.
					s.Logger.Warn("alerts: a target fails; retrying", "error", err)
				}
				s.Record(id, err)
				wasFailing = err != nil
			case <-ctx.Done():
				return
			}
		}
	})
	return running{inbox: inbox, stop: func() { cancel(); done.Wait() }}
}

// Test makes one attempt to send a test message. If a webhook fails, its worker repeats the test.
func (s *Service) Test(ctx context.Context, row *cairn.Alert) error {
	if deadline, ok := ctx.Deadline(); ok { // The caller must get the cause before its own timeout.
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-time.Second))
		defer cancel()
	}
	err := s.newSendFunc(row).attempt(ctx, s.newTestMessage(row.Name))
	if row.Kind == cairn.AlertWebhook {
		return s.failedTestOf(row).record(err)
	}
	return err
}

func (s *Service) newTestMessage(alert string) *Message {
	m := s.newMessage(kindTest)
	m.Subject += "test of alert " + alert
	return m
}

func (s *Service) newMessage(kind string) *Message {
	return &Message{
		ID: rand.Text(), Kind: kind, At: time.Now(), Subject: "[" + s.ClusterName + "] ", Cluster: s.ClusterName, Node: s.NodeName,
		Started: []Item{}, Ended: []Item{}, Ongoing: []Item{}, accepted: make(map[string]bool),
	}
}

func (s *Service) describeUpdate(u update, health Health, worst map[key]cairn.Condition) *Message {
	newItem := func(p cairn.Problem) Item {
		return Item{Resource: p.Resource, Project: p.Project, Health: p.Health, Reason: p.Reason, Message: p.Message, Count: p.Count}
	}
	m := s.newMessage(KindChanged)
	for _, p := range u.started.sorted() {
		item := newItem(p)
		item.NextStep = s.NextStep(worst[key{p.Owner, p.Class}])
		m.Started = append(m.Started, item)
	}
	for _, p := range u.ended.sorted() {
		m.Ended = append(m.Ended, newItem(p))
	}
	ongoing, _ := groupConditions(health.Conditions, u.next)
	maps.DeleteFunc(ongoing, func(k key, _ cairn.Problem) bool { return u.started[k].Count > 0 })
	for _, p := range ongoing.sorted() {
		m.Ongoing = append(m.Ongoing, newItem(p))
	}
	m.Health = health.Level
	m.Subject += m.summarize()
	return m
}
