package virtual

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// poll repeats a check until it passes, and returns its last error after the timeout.
func poll(timeout time.Duration, check func() error) error {
	for began := time.Now(); ; time.Sleep(scale*10*time.Millisecond + min(time.Since(began)/8, scale*time.Second)) {
		if err := check(); err == nil || time.Since(began) > timeout {
			return err
		}
	}
}

// expect adds a finding unless the check passes within recoveryTime.
func (t *trial) expect(problem string, check func() error) bool {
	err := poll(recoveryTime, check)
	if err != nil {
		t.addFinding("%s: %v", problem, err)
	}
	return err == nil
}

func (t *trial) addFinding(format string, args ...any) {
	var state strings.Builder
	v := t.view()
	for _, task := range slices.AppendSeq(slices.Collect(v.EndedTasks("")), v.RunningTasks("")) {
		fmt.Fprintln(&state, describeTask(v, task))
	}
	for r := range v.Replicas() {
		fmt.Fprintf(&state, "%s on %s: %s %s, settled %t, fault %q\n", v.Share(r.Share).Name, v.Node(r.Node).Name, r.Role, r.State, r.Settled(), r.Have.Fault.Message)
	}
	for e := range v.Events(v.LastEvent() - min(v.LastEvent(), 10)) {
		fmt.Fprintln(&state, "event:", e.Message())
	}
	t.world.mu.Lock()
	state.WriteString(strings.Join(t.trace, "\n"))
	t.world.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings = append(t.findings, finding{fmt.Sprintf(format, args...), state.String()})
}

func describeTask(v *fsm.View, task *cairn.Task) string {
	task = v.DescribeTask(task)
	return fmt.Sprintf("%s %s, step %q, waits for %q, fault %q", task.Kind, task.State, task.Step, task.WaitsFor, task.Fault.Message)
}

func (t *trial) checkTasksEnded() error {
	v := t.view()
	if tasks := slices.Collect(v.RunningTasks("")); len(tasks) > 0 {
		return errors.New(describeTask(v, tasks[0]))
	}
	return nil
}

func (t *trial) disruptedMachines() []*machine {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.victims
}

func (t *trial) watchedTask() cairn.TaskID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.watched
}

func (t *trial) checkDisruptedOrEnded() error {
	if len(t.disruptedMachines()) > 0 {
		return nil
	}
	return t.checkTasksEnded()
}

// cancelWaitingTasks checks that each running task names a disrupted node, and cancels it. It
// reports whether there was one.
func (t *trial) cancelWaitingTasks() bool {
	checkNamed := func() error {
		v := t.view()
		for task := range v.RunningTasks("") {
			isNamed := func(m *machine) bool { return strings.Contains(v.DescribeTask(task).WaitsFor, "node "+m.name) }
			if !slices.ContainsFunc(t.disruptedMachines(), isNamed) {
				return errors.New(describeTask(v, task))
			}
		}
		return nil
	}
	if t.checkTasksEnded() == nil {
		return false
	}
	isNamed := t.expect("task does not name the cause", checkNamed)
	for _, id := range append([]cairn.TaskID{t.watchedTask()}, t.tasks[1:]...) {
		if task := t.view().TaskByID(id); task.Running() {
			if t.cancel(task); isNamed {
				t.expect("cancelled task does not name the cause", checkNamed)
			}
		}
	}
	return true
}

func (t *trial) cancel(task *cairn.Task) {
	var err error
	// The response to a task whose attempt is in progress advises trying again.
	t.expect("task stays too busy to be cancelled", func() error {
		_, err = t.call("CancelTask id:%q", task.ID)
		if t.logEvent("call", "CancelTask: %v", err); errors.Is(err, cairn.ErrBusy) && t.view().TaskByID(task.ID).Running() {
			return err
		}
		return nil
	})
	isTooLate := fsm.OperationOf(task.Kind).HasPointOfNoReturn() && (errors.Is(err, cairn.ErrPrecondition) || errors.Is(err, cairn.ErrInUse))
	if err != nil && !isTooLate && t.view().TaskByID(task.ID).Running() {
		t.addFinding("task cannot be cancelled: %v", err)
	}
}

// hasEffect reports whether a request with that effect has a task in one of the states.
func (t *trial) hasEffect(effect string, states ...cairn.TaskState) bool {
	for i, id := range t.tasks {
		if id != "" && t.requests[i].effect == effect && slices.Contains(states, t.view().TaskByID(id).State) {
			return true
		}
	}
	return false
}

// checkServedIfPossible checks the share's client, unless too few replicas with its data are left.
func (t *trial) checkServedIfPossible() error {
	if t.hasEffect("removes", cairn.TaskRunning, cairn.TaskSucceeded) {
		return nil
	}
	v, left, needed := t.view(), int64(0), int64(1)
	for r := range v.ReplicasOf(trialShare) {
		m := t.machineOf(r)
		if !m.process.dead.Load() && r.Want.Presence == cairn.Present && (r.ID == originalReplica(m) || r.Role == cairn.RoleActive) {
			left++
		}
	}
	if set := v.MirrorSet(trialShare); set != nil {
		needed = set.MinCopies
	}
	if t.disruption == activeDies && left < needed {
		return nil
	}
	if err := t.writeNext(trialShare); err != nil {
		return err
	}
	return t.checkData()
}

// checkFailedOver checks that no task keeps an in-sync standby from replacing a dead node. It also
// covers the shares that have no client.
func (t *trial) checkFailedOver() error {
	v := t.view()
	for r := range v.Replicas() {
		s := v.Share(r.Share)
		isStranded := !s.Deleted() && v.Type(s.Type).Failover == cairn.FailoverAuto && t.machineOf(v.Replica(s.Active)).process.dead.Load()
		if isStranded && r.Role == cairn.RoleStandby && r.State == cairn.ReplicaInSync {
			return fmt.Errorf("%s is %s, and in sync on %s", s.Ref(), s.Status, v.Node(r.Node).Name)
		}
	}
	return nil
}

// forceFailover is the operator's last resort for a share that is not served.
func (t *trial) forceFailover() {
	for r := range t.view().ReplicasOf(trialShare) {
		if r.Role == cairn.RoleStandby && !slices.Contains(t.disruptedMachines(), t.machineOf(r)) {
			t.isForced = true
			if _, err := t.call("PromoteShare share:%q replica:%q force:true", trialShare, r.ID); err != nil {
				t.addFinding("forced failover is rejected: %v", err)
			} else {
				t.expect("forced failover does not help", t.checkServedIfPossible)
			}
			return
		}
	}
}

func (t *trial) readActive(id cairn.ShareID) ([]string, error) {
	v := t.view()
	if s := v.Share(id); s == nil || s.Deleted() {
		return nil, errors.New("the share is deleted")
	}
	lines, err := t.readReplicaContents(v.Replica(v.Share(id).Active), "")
	return strings.Fields(lines), err
}

// checkData checks that the share has each record that neither a task nor a failover may discard.
func (t *trial) checkData() error {
	t.mu.Lock()
	want := append([]string{recordText(0), recordText(1)}, t.acknowledged...)
	t.mu.Unlock()
	has, err := t.readActive(trialShare)
	mayLose := t.layout.replicas > 1 && (t.disruption == activeDies || t.isForced || t.hasEffect("loses", cairn.TaskRunning, cairn.TaskSucceeded))
	switch {
	case err != nil:
		return err
	case t.hasEffect("replaces", cairn.TaskFailed, cairn.TaskCancelled) && t.view().Share(trialShare).IsIncomplete():
		return nil
	case t.hasEffect("replaces", cairn.TaskSucceeded) && slices.Contains(has, recordText(1)) && !t.hasWarned():
		return errors.New("the task has succeeded, but the share has its old data")
	case t.hasEffect("replaces", cairn.TaskRunning, cairn.TaskSucceeded):
		want = want[:1]
	case mayLose && (t.layout.replication != cairn.ReplicationSync || t.view().MirrorSet(trialShare) == nil):
		want = want[:2]
	}
	for _, record := range want {
		if !slices.Contains(has, record) {
			return fmt.Errorf("record %s is lost", record)
		}
	}
	return nil
}

// hasWarned reports whether a task has warned that a failover undoes it.
func (t *trial) hasWarned() bool {
	return slices.ContainsFunc(t.tasks, func(id cairn.TaskID) bool {
		return id != "" && strings.Contains(t.view().TaskByID(id).Warnings, "failover")
	})
}

func (t *trial) checkSettled() error {
	if err := t.checkTasksEnded(); err != nil {
		return err
	}
	v := t.view()
	for r := range v.Replicas() {
		s := v.Share(r.Share)
		isBehind := r.Role == cairn.RoleStandby && !s.Deleted() && !hasCaughtUp(v, r)
		if fault := cmp.Or(s.Fault, r.Have.Fault); s.Status != cairn.StatusAvailable || !r.Settled() || !fault.Healthy() || isBehind {
			return fmt.Errorf("%s is %s, and %s on %s, with fault %q", s.Ref(), s.Status, r.DisplayState(), v.Node(r.Node).Name, fault.Message)
		}
	}
	for s := range v.Snapshots("") {
		if s.Status != cairn.StatusAvailable {
			return fmt.Errorf("%s is %s", s.Ref(), s.Status)
		}
	}
	return nil
}

func (t *trial) checkReplicasEqual() error {
	v := t.view()
	for r := range v.Replicas() {
		if v.Share(r.Share).Deleted() {
			continue
		}
		want, activeErr := t.readActive(r.Share)
		lines, err := t.readReplicaContents(r, "")
		if err := cmp.Or(activeErr, err); err != nil {
			return err
		}
		if has := strings.Fields(lines); !slices.Equal(has, want) {
			return fmt.Errorf("the standby on %s has %d records, and the active replica %d", v.Node(r.Node).Name, len(has), len(want))
		}
	}
	return nil
}

func (t *trial) checkAfterRepair() {
	if !t.expect("not settled after the repair", t.checkSettled) {
		return
	}
	t.expect("APIs disagree after the repair", t.checkAPIsAgree)
	for i := range t.tasks {
		if err := t.checkResult(i); err != nil {
			t.addFinding("wrong result: %v", err)
		}
	}
	if s := t.view().Share(trialShare); s != nil && !s.Deleted() || !t.wasDeleted && !t.hasEffect("removes", cairn.TaskSucceeded) {
		if err := t.checkData(); err != nil {
			t.addFinding("wrong data: %v", err)
		}
	}
	for s := range t.view().Shares("") {
		if !s.Deleted() && !s.IsIncomplete() {
			t.expect("not served after the repair", func() error { return t.writeNext(s.ID) })
		}
	}
	t.expect("replicas differ", t.checkReplicasEqual)
	t.expect("left behind", t.checkNoTemporaryObjects)
	t.expect("left behind after deleting everything", t.deleteEverything)
}

// checkResult checks that the request with index i has created its object if it has succeeded, and
// otherwise nothing.
func (t *trial) checkResult(i int) error {
	v, effect := t.view(), t.requests[i].effect
	task, created := v.TaskByID(t.tasks[i]), v.ShareByName(cairn.DefaultProject, t.layout.format, newName(i))
	hasSucceeded, isAlone := task != nil && task.State == cairn.TaskSucceeded, len(t.tasks) == 1
	switch {
	case !hasSucceeded && isAlone && t.disruption == "":
		return errors.New(describeTask(v, task))
	case !hasSucceeded && (created != nil || v.SnapshotByName(trialShare, newName(i)) != nil):
		return errors.New("the task has not succeeded, but its share or snapshot exists")
	case !hasSucceeded && isAlone && len(slices.Collect(v.ReplicasOf(trialShare))) != t.layout.replicas:
		return errors.New("the task has not succeeded, but the number of replicas has changed")
	case !hasSucceeded && isAlone && t.machines[1].store.unmanaged["theirs"] == "":
		return errors.New("the task has not succeeded, but the unmanaged object is gone")
	case !hasSucceeded || effect != "creates" && effect != "copies":
		return nil
	case created == nil:
		return errors.New("the task has succeeded, but its share does not exist")
	}
	has, err := t.readActive(created.ID)
	if want := map[string]string{"copies": recordText(0)}[effect]; err == nil && strings.Join(has, " ") != want {
		return fmt.Errorf("the new share has %q, want %q", has, want)
	}
	return err
}

func (t *trial) checkNoTemporaryObjects() error {
	v := t.view()
	for s := range v.Shares("") {
		for rule := range v.AllRulesOf(s.ID) {
			if slices.ContainsFunc(t.tasks, func(id cairn.TaskID) bool { return id != "" && strings.Contains(rule.Who, string(id)) }) {
				return fmt.Errorf("attachment %s", rule.Who)
			}
		}
	}
	for r := range v.Replicas() {
		o, err := t.machineOf(r).process.pool.Stat(t.t.Context(), r.ID)
		if err != nil {
			return err
		}
		for _, snap := range o.Snapshots {
			if v.Snapshot(snap.ID) == nil && !strings.HasPrefix(string(snap.ID), "sync-") {
				return fmt.Errorf("snapshot %s on %s", snap.ID, v.Node(r.Node).Name)
			}
		}
	}
	return nil
}

// deleteEverything requests the deletion of all shares, and returns nil once the nodes have neither
// objects nor exports.
func (t *trial) deleteEverything() (err error) {
	v := t.view()
	for g := range v.Groups("") {
		for s := range v.GroupSnapshots(g.ID) {
			err = cmp.Or(err, t.apply(&fsm.DeleteGroupSnapshot{ID: s.ID}))
		}
	}
	for r := range v.Replicas() {
		s := v.Share(r.Share)
		if r.ID == s.Active && s.Status != cairn.StatusDeleting {
			t.detach(s.ID)
			err = cmp.Or(err, t.apply(&fsm.DeleteShare{ID: s.ID, Snapshots: true, LeaveGroup: true, Binned: s.Bin.At}))
		}
		err = cmp.Or(err, fmt.Errorf("%s is %s", s.Ref(), s.Status))
	}
	for _, m := range t.machines {
		objects, poolErr := m.process.pool.List(t.t.Context())
		shares, shareErr := m.process.exporter.Exports(t.t.Context())
		volumes, volumeErr := m.process.nbd.Exports(t.t.Context())
		if err = cmp.Or(err, poolErr, shareErr, volumeErr); err == nil && len(objects)+len(shares)+len(volumes) > 0 {
			err = fmt.Errorf("%s has %d objects and %d exports", m.name, len(objects), len(shares)+len(volumes))
		}
	}
	return err
}

// checkAPIsAgree checks that Manila or Cinder lists the same shares as the native API, and that
// neither shows a problem or an activity that the other one hides.
func (t *trial) checkAPIsAgree() error {
	statuses, err := t.listOpenStackStatuses()
	if err != nil {
		return err
	}
	v := t.view()
	for row := range v.Shares("") {
		if row.Bin.At != 0 {
			delete(statuses, string(row.ID))
			continue
		}
		response, err := t.call("GetShare share:%q", row.ID)
		if err != nil {
			return err
		}
		s, status := response.(*pb.GetShareResponse).GetShare(), statuses[string(row.ID)]
		delete(statuses, s.GetId())
		isAvailable, agrees := s.GetStatus() == string(cairn.StatusAvailable), false
		switch {
		case slices.Contains([]string{"available", "in-use", "awaiting-transfer", "awaiting_transfer"}, status):
			// OpenStack's statuses do not change when a node is down.
			agrees = isAvailable && (s.GetFault() == nil || s.GetFault().GetCode() == string(cairn.FaultNodeDown))
		case strings.Contains(status, "error"):
			agrees = s.GetFault() != nil || s.GetHealth() != string(cairn.HealthHealthy)
		case status != "":
			agrees = !isAvailable || len(v.RunningTasksOf(row.ID)) > 0 || !v.Replica(row.Active).Settled()
		}
		if !agrees {
			return fmt.Errorf("%s is %q in OpenStack, but %s and %s with fault %q", row.Ref(), status, s.GetStatus(), s.GetHealth(), s.GetFault().GetMessage())
		}
	}
	if len(statuses) > 0 {
		return fmt.Errorf("only OpenStack lists %v", slices.Sorted(maps.Values(statuses)))
	}
	return nil
}

func (t *trial) listOpenStackStatuses() (map[string]string, error) {
	path := "/share/v2/shares"
	if t.layout.format == cairn.FormatBlock {
		path = "/volume/v3/volumes"
	}
	request, response := httptest.NewRequestWithContext(t.t.Context(), http.MethodGet, path+"/detail?all_tenants=1", nil), httptest.NewRecorder()
	request.Header = http.Header{"X-Auth-Token": {t.token}, "X-Openstack-Manila-Api-Version": {"latest"}, "Openstack-Api-Version": {"volume latest"}}
	t.leader().frontEnds().openStack.ServeHTTP(response, request)
	var body struct{ Shares, Volumes []struct{ ID, Status string } }
	if json.Unmarshal(response.Body.Bytes(), &body) != nil || response.Code != http.StatusOK {
		return nil, fmt.Errorf("GET %s: %d %s", path, response.Code, response.Body)
	}
	statuses := make(map[string]string)
	for _, s := range slices.Concat(body.Shares, body.Volumes) {
		statuses[s.ID] = s.Status
	}
	return statuses, nil
}
