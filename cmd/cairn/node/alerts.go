package node

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/alerts"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/server"
	"github.com/cairn-storage/cairn/webhook"
)

func (n *Node) newAlertService(api *server.Server) (*alerts.Service, error) {
	hooks := make(map[string]alerts.Webhook)
	for name, config := range n.config.Webhooks {
		secret, err := config.Secret()
		if err != nil {
			return nil, fmt.Errorf("webhook.%s: %w", name, err)
		}
		if len(config.Events) == 0 || slices.ContainsFunc(config.Events, matchesHealthChanges) {
			hooks[name] = alerts.Webhook{URL: config.URL, Secret: secret}
		}
	}
	id := n.member.Identity()
	return &alerts.Service{
		ClusterName: id.Cluster.Name, NodeName: id.Name, Dir: n.config.DataDir, Key: id.ClusterKey, Cluster: n.member, Webhooks: hooks,
		Observe:  func(ctx context.Context) *alerts.Observation { return n.observeHealth(ctx, api) },
		NextStep: server.NextStep, Record: n.loops.RecordResult, Logger: n.logger,
	}, nil
}

func matchesHealthChanges(pattern string) bool { return webhook.Matches(pattern, alerts.KindChanged) }

func (n *Node) testAlert(ctx context.Context, row *cairn.Alert) error { return n.alerts.Test(ctx, row) }

// lastKnownState implements server.Config.LastKnown.
func (n *Node) lastKnownState() (*fsm.View, server.Status, error) {
	v, err := n.member.LastKnownView()
	if err != nil {
		return nil, server.Status{}, err
	}
	return v, n.core.StatusIn(v), nil
}

// observeHealth implements alerts.Service.Observe.
func (n *Node) observeHealth(ctx context.Context, api *server.Server) *alerts.Observation {
	v, status, err := n.lastKnownState()
	if err != nil {
		n.logger.Warn("alerts: the log cannot be read, so no alert is sent", "error", err)
		return nil
	}
	self := n.member.Identity().Node
	o := &alerts.Observation{Targets: slices.Collect(v.Alerts()), HasQuorum: status.Leader != ""}
	switch {
	case !o.HasQuorum:
	case status.Leader == self && len(o.Targets) > 0:
		// A new leader must have applied the records of its predecessor.
		if v, err = n.member.ReadView(ctx); err == nil {
			o.Targets, o.LeaderTerm = slices.Collect(v.Alerts()), status.Term
		} else {
			v, o.HasQuorum = n.member.View(), false
		}
	case !n.member.LeaseValid(): // The state may be outdated. If that lasts, the leader reports this node.
		return nil
	}
	o.IsVoter = slices.ContainsFunc(status.Members, func(m server.Member) bool { return m.Node == self && m.Voter })
	o.IsSpeaker = !slices.ContainsFunc(status.Members, func(m server.Member) bool {
		return m.Answers && !v.IsWitness(m.Node) && (m.Voter && !o.IsVoter || m.Voter == o.IsVoter && m.Node < self)
	})
	o.LeaderFailures = make(map[string]string)
	for _, row := range o.Targets {
		if f := v.LoopFailure(status.Leader, cairn.LoopID{Loop: cairn.LoopAlert, Instance: row.Name}); f != nil {
			o.LeaderFailures[row.Name] = f.Message
		}
	}
	o.PortFaults = v.UndecidedPortFaults()
	o.Health = sync.OnceValue(func() (h alerts.Health) {
		h.Level, h.Conditions = api.ClusterHealth(v, status, o.HasQuorum)
		return h
	})
	return o
}
