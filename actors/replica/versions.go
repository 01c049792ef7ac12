package replica

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// postponeVersions moves the mounts and unmounts of previous versions to the end of a plan, and omits
// them while something waits for the actor. Each is a file system with its own device and log.
func (m *syncStrategy) postponeVersions(steps []Step) []Step {
	var urgent, versions []Step
	for _, s := range steps {
		if m.isVersionStep(s) {
			versions = append(versions, s)
		} else {
			urgent = append(urgent, s)
		}
	}
	if m.hasPostponedVersions = len(versions) > 0 && m.isAwaited(); m.hasPostponedVersions {
		return urgent
	}
	return append(urgent, versions...)
}

// isVersionStep reports whether a step concerns a snapshot that clients reach only through the live
// share, so that postponing it delays no revocation or deletion.
func (m *syncStrategy) isVersionStep(s Step) bool {
	if !m.want.Share.IsOnVolume || s.Op != OpExport && (s.Op != OpUnexport || m.want.isWritable()) {
		return false
	}
	served, _ := m.have.findExport(s.Snapshot)
	return len(served.Rules) == 0 && slices.ContainsFunc(m.want.Snapshots, func(snap WantSnapshot) bool {
		// A pass that omitted a failing step would clear the snapshot's fault.
		return snap.Snapshot == s.Snapshot && snap.Version != 0 && snap.Want == cairn.Present &&
			len(snap.Rules) == 0 && len(snap.Locations) == 0 && snap.Fault.Healthy()
	})
}

// isAwaited reports whether clients, a task or a Locker wait for this pass or the next.
func (m *syncStrategy) isAwaited() bool {
	row, newest := m.want.Replica, m.cfg.Viewer.View().Replica(m.id)
	_, isServed := m.have.findExport("")
	switch {
	case newest == nil, newest.Generation != row.Have.Generation, m.view.RunningPromotion(row.Share) != nil:
		return true
	case m.want.isWritable() && (!isServed || !m.want.hasPublishedLocations()):
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lockRequests[m.id] != nil
}
