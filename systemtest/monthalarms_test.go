package systemtest

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// monthAlarms tracks the alerts and events of a month.
type monthAlarms struct {
	isExpected     atomic.Bool // set from the start of an injected fault until the recovery
	expectedAlerts atomic.Int64
	lastEvent      uint64
	events         map[string]int // counts by kind
}

// isRoutineEvent reports whether an event of this kind needs no attention. Events have no severity,
// so all other kinds count as warnings.
func isRoutineEvent(kind string) bool {
	return slices.Contains([]string{
		"snapshot.creating", "snapshot.created", "snapshot.deleting", "snapshot.deleted", "backup.created", "volume.scrubbed",
		// The end of a fault.
		"share.healthy", "snapshot.healthy", "pool.healthy", "loop.recovered", "replica.in_sync", "replica.removed", "volume.writes_intact",
		// The restores.
		"backup.restoring", "share.restored", "share.creating", "share.created", "share.deleting", "share.deleted",
		"share.address", "access.allowed", "access.applied",
	}, kind)
}

// receiveAlerts adds a webhook that fails the test if a problem starts without a fault. The
// receiver listens on the loopback address of each server's namespace.
func (m *month) receiveAlerts() {
	const address = "127.0.0.1:8080"
	receive := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var alert struct {
			Data struct {
				Started []json.RawMessage `json:"started"`
			} `json:"data"`
		}
		switch err := json.NewDecoder(r.Body).Decode(&alert); {
		case err != nil:
			m.t.Errorf("alert: %v", err)
		case len(alert.Data.Started) == 0: // A test, or the end of a problem.
		case m.alarms.isExpected.Load():
			m.alarms.expectedAlerts.Add(1)
		default:
			m.t.Errorf("false alert: %s", alert.Data.Started)
		}
	})
	for _, s := range m.Servers() {
		receiver := &httptest.Server{Config: &http.Server{Handler: receive, ReadHeaderTimeout: syncTimeout}}
		runInNetNamespace(m.t, s.Name, func() (err error) {
			receiver.Listener, err = net.Listen("tcp", address)
			return err
		})
		receiver.Start()
		m.t.Cleanup(receiver.Close)
	}
	m.run("alert add ops --webhook http://%s/", address)
}

// checkHealth returns an error if any server reports a condition.
func (m *month) checkHealth(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	for _, s := range m.Servers() {
		api, err := m.API(s)
		if err != nil {
			return err
		}
		health, err := api.Cluster().GetHealth(ctx, &cairnv1.GetHealthRequest{})
		if err != nil {
			return fmt.Errorf("health on %s: %w", s.Name, err)
		}
		if len(health.GetConditions()) > 0 {
			return fmt.Errorf("%s reports %v", s.Name, health.GetConditions())
		}
	}
	return nil
}

// readEvents counts and returns the events since the last call.
func (m *month) readEvents() (events []*cairnv1.Event) {
	if m.alarms.events == nil {
		m.alarms.events = map[string]int{}
	}
	for {
		page, err := m.api.Events().ListEvents(m.t.Context(), &cairnv1.ListEventsRequest{Project: "*", After: m.alarms.lastEvent})
		m.mustSucceed(err)
		if len(page.GetEvents()) == 0 {
			return events
		}
		for _, event := range page.GetEvents() {
			m.alarms.events[event.GetKind()]++
			m.alarms.lastEvent, events = event.GetSeq(), append(events, event)
		}
	}
}

func (m *month) expectNoAlarm(when string) {
	m.t.Helper()
	if err := m.checkHealth(m.t.Context()); err != nil {
		m.t.Errorf("%s: false alarm: %v", when, err)
	}
	for _, event := range m.readEvents() {
		if !isRoutineEvent(event.GetKind()) {
			m.t.Errorf("%s: unexpected event: %v", when, event)
		}
	}
}
