package alerts

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func newTestService() *Service {
	return &Service{ClusterName: "prod", NodeName: "n1", NextStep: func(cairn.Condition) string { return "repair it" }, Logger: slog.New(slog.DiscardHandler)}
}

func newCondition(kind cairn.Kind, name string, health cairn.Health, reason cairn.Reason) cairn.Condition {
	return cairn.Condition{Resource: cairn.Ref{Kind: kind, ID: name, Name: name}, Health: health, Reason: reason, Message: string(reason)}
}

func shareCondition(name string, health cairn.Health, reason cairn.Reason) cairn.Condition {
	c := newCondition(cairn.KindShare, name, health, reason)
	c.Project = "web"
	return c
}

// phase is a time in which nothing changes for a worker.
type phase struct {
	seconds                 int
	conditions, portFaults  []cairn.Condition
	restarts, isTargetDown  bool
	isFollower, lacksQuorum bool // a follower is not the speaker either
}

func during(seconds int, conditions ...cairn.Condition) phase {
	return phase{seconds: seconds, conditions: conditions}
}

func (p phase) afterRestart() phase   { p.restarts = true; return p }
func (p phase) withTargetDown() phase { p.isTargetDown = true; return p }
func (p phase) asFollower() phase     { p.isFollower = true; return p }

// runPhases returns the time and subject of each accepted message.
func runPhases(t *testing.T, dir string, kind cairn.AlertKind, phases []phase) (sent []string) {
	var w *worker
	start := time.Now()
	for i, p := range phases {
		if w == nil || p.restarts {
			w = &worker{service: newTestService(), kind: kind}
			w.service.Dir = dir
			w.test = w.service.failedTestOf(&cairn.Alert{})
			w.shared.ledger, w.own.ledger = fileLedger(filepath.Join(dir, "shared")), fileLedger(filepath.Join(dir, "own"))
		}
		w.send = func(_ context.Context, m *Message) error {
			if p.isTargetDown {
				return errors.New("connection refused")
			}
			text := "contact"
			if m != nil {
				text = m.Subject[len("[prod] "):]
			}
			sent = append(sent, fmt.Sprint(time.Since(start).Seconds(), " ", text))
			return nil
		}
		o := &Observation{HasQuorum: !p.lacksQuorum, IsVoter: true, IsSpeaker: !p.isFollower, Health: func() Health { return Health{cairn.HealthOf(p.conditions), p.conditions} }}
		if o.PortFaults = p.portFaults; o.HasQuorum && !p.isFollower {
			o.LeaderTerm = 1
		}
		var err error
		for range time.Duration(p.seconds) * time.Second / pollInterval {
			err = w.step(t.Context(), o)
			time.Sleep(pollInterval)
		}
		if (err != nil) != p.isTargetDown {
			t.Errorf("phase %d ends with the error %v", i, err)
		}
	}
	return sent
}

func TestOneMessageForEachStartAndEnd(t *testing.T) {
	down := newCondition(cairn.KindNode, "n3", cairn.HealthUnavailable, cairn.ReasonNodeDown)
	filling := newCondition(cairn.KindPool, "n3/data", cairn.HealthDegraded, cairn.ReasonPoolFull)
	full := newCondition(cairn.KindPool, "n3/data", cairn.HealthAtRisk, cairn.ReasonPoolFull)
	unserved := shareCondition("a", cairn.HealthUnavailable, cairn.ReasonNodeDown)
	standby := shareCondition("a", cairn.HealthAtRisk, cairn.ReasonStandbyDown)
	syncing := shareCondition("a", cairn.HealthDegraded, cairn.ReasonStandbyOutOfSync)
	lost := shareCondition("a", cairn.HealthAtRisk, cairn.ReasonDataLost)
	single := shareCondition("a", cairn.HealthAtRisk, cairn.ReasonSingleCopy)
	noLeader := during(60, newCondition(cairn.KindCluster, "prod", cairn.HealthUnavailable, cairn.ReasonNoLeader))
	noLeader.lacksQuorum = true
	flapped := newCondition(cairn.KindCluster, "prod", cairn.HealthDegraded, cairn.ReasonLinkBroken)
	port := during(120, newCondition(cairn.KindCluster, "prod", cairn.HealthAtRisk, cairn.ReasonLinkBroken))
	port.portFaults = port.conditions
	var many []cairn.Condition
	for i := range 500 {
		many = append(many, shareCondition(fmt.Sprint(i), cairn.HealthAtRisk, cairn.ReasonStandbyDown))
	}
	const hook, isDown = cairn.AlertWebhook, "10 unavailable: node_down"
	for name, test := range map[string]struct {
		kind   cairn.AlertKind
		phases []phase
		want   []string
	}{
		"brief fault": {hook, []phase{during(8, down), during(60)}, nil},
		"brief pause": {hook, []phase{during(60, down), during(10), during(60, down)}, []string{isDown}},
		"failover and return": {hook, []phase{during(8, down, unserved), during(52, down, standby), during(20, syncing), during(60)},
			[]string{"14 unavailable: node_down (and 1 more)", "86 healthy again"}},
		"restart":       {hook, []phase{during(60, down), during(60, down).afterRestart(), during(60).afterRestart()}, []string{isDown, "136 healthy again"}},
		"follower":      {hook, []phase{during(60, down).asFollower(), noLeader.asFollower()}, nil},
		"new replica":   {hook, []phase{during(600, syncing), during(60)}, nil},
		"stuck replica": {hook, []phase{during(1000, syncing)}, []string{"900 degraded: share/a: standby_out_of_sync"}},
		"second fault of a share": {hook, []phase{during(60, standby), during(60, standby, lost)},
			[]string{"10 at risk: share/a: standby_down", "70 at risk: share/a: data_lost"}},
		"one copy remains of a share that was at risk": {hook, []phase{during(60, standby), during(60, standby, single)},
			[]string{"10 at risk: share/a: standby_down", "70 at risk: share/a: single_copy"}},
		"relapse": {hook, []phase{during(60, full), during(400, filling), during(60, full)},
			[]string{"10 at risk: pool/n3/data: pool_full", "470 at risk: pool/n3/data: pool_full"}},
		"hidden by a dead node": {hook, []phase{during(60, filling), during(60, down), during(60, filling)},
			[]string{"10 degraded: pool/n3/data: pool_full", "70 unavailable: node_down", "136 still degraded; ended: node_down"}},
		"many shares": {hook, []phase{during(60, many...), during(60, many[10:]...), during(60, many[495:]...), during(60)},
			[]string{"10 at risk: share/0: standby_down (and 499 more)", "180 healthy again"}},
		"mild problem with a severe one": {hook, []phase{during(60, flapped, unserved)}, []string{"10 unavailable: share/a: node_down (and 1 more)"}},
		"mild problem after a severe one": {hook, []phase{during(60, unserved), during(60, flapped, unserved)},
			[]string{"10 unavailable: share/a: node_down", "70 unavailable: share/a: node_down; new: link_broken"}},
		"port fault that the leader does not report": {hook, []phase{port.asFollower(), port.asFollower().afterRestart(), during(60).asFollower()},
			[]string{"40 at risk: link_broken", "256 healthy again"}},
		"port fault after a milder fault of a path": {hook, []phase{during(60, flapped), port.asFollower()}, []string{"10 degraded: link_broken", "100 at risk: link_broken"}},
		"port fault that the leader has reported":   {hook, []phase{port, port.asFollower(), during(60).asFollower()}, []string{"10 at risk: link_broken"}},
		"port fault of the follower":                {hook, []phase{port.asFollower().withTargetDown(), during(60).asFollower()}, nil},
		"lost quorum":                               {hook, []phase{noLeader, noLeader.afterRestart(), during(60).asFollower()}, []string{"20 unavailable: no_leader", "136 healthy again"}},
		"disconnected node":                         {hook, []phase{noLeader.withTargetDown(), during(60).asFollower()}, nil},
		"webhook of the file": {"", []phase{during(60, down).asFollower(), noLeader.asFollower(), during(60, down)},
			[]string{isDown, "80 unavailable: no_leader", "136 still unavailable; ended: no_leader"}},
		"fault during an outage of the target": {hook, []phase{during(30, down).withTargetDown(), during(30).withTargetDown(), during(60)},
			[]string{"70 unavailable: node_down", "88 healthy again"}},
		"heartbeat": {cairn.AlertHeartbeat, []phase{during(120, down), noLeader, during(60).asFollower(), during(60).withTargetDown()}, []string{"0 contact", "60 contact"}},
		"idle mail": {cairn.AlertMail, []phase{during(60).asFollower(), during(3600).asFollower().withTargetDown()}, []string{"22 contact"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if got := runPhases(t, t.TempDir(), test.kind, test.phases); !slices.Equal(got, test.want) {
					t.Errorf("got %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestUnwritableLedgerRepeatsNoMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := 0
		w := &worker{service: newTestService(), send: func(context.Context, *Message) error { sent++; return nil }}
		w.own.ledger = fileLedger("/dev/null/ledger")
		o := &Observation{Health: func() Health {
			return Health{Conditions: []cairn.Condition{newCondition(cairn.KindCluster, "prod", cairn.HealthUnavailable, cairn.ReasonNoLeader)}}
		}}
		var err error
		for range 100 {
			err = w.step(t.Context(), o)
			time.Sleep(pollInterval)
		}
		if sent != 1 || err == nil {
			t.Errorf("%d messages, and the error %v; want 1, and an error", sent, err)
		}
	})
}

// TestRejectionsAreRepeatedRarely compares the seconds of the attempts in 21 minutes.
func TestRejectionsAreRepeatedRarely(t *testing.T) {
	down := []cairn.Condition{newCondition(cairn.KindNode, "n3", cairn.HealthUnavailable, cairn.ReasonNodeDown)}
	for name, test := range map[string]struct {
		term        uint64
		conditions  []cairn.Condition
		leaderError string
		err         error
		want        []float64
	}{
		"login of a check":           {term: 1, err: errLoginRejected, want: []float64{0, 600, 1200}},
		"login of a message":         {term: 1, conditions: down, err: errLoginRejected, want: []float64{0, 600, 1200}},
		"relay rejects a follower":   {err: errMailRejected, want: []float64{22, 622, 1222}},
		"leader's login is rejected": {leaderError: "alert/ops: " + errLoginRejected.Error(), err: errLoginRejected},
		"leader has another fault":   {leaderError: "connection refused", want: []float64{22}},
		"one recipient is rejected":  {term: 1, conditions: down, err: errMailRejected, want: []float64{0, 30}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []float64
				start, dir := time.Now(), t.TempDir()
				w := &worker{service: newTestService(), name: "ops", kind: cairn.AlertMail, send: func(_ context.Context, m *Message) error {
					if got = append(got, time.Since(start).Seconds()); m != nil && errors.Is(test.err, errMailRejected) {
						return nil
					}
					return test.err
				}}
				w.shared.ledger, w.own.ledger = fileLedger(filepath.Join(dir, "shared")), fileLedger(filepath.Join(dir, "own"))
				o := &Observation{
					HasQuorum: true, IsVoter: true, LeaderTerm: test.term, LeaderFailures: map[string]string{"ops": test.leaderError},
					Health: func() Health { return Health{Conditions: test.conditions} },
				}
				for range 21 * time.Minute / pollInterval {
					_ = w.step(t.Context(), o)
					time.Sleep(pollInterval)
				}
				if !slices.Equal(got, test.want) {
					t.Errorf("attempts at %v, want %v", got, test.want)
				}
			})
		})
	}
}
