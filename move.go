package cairn

// Move is how one copy of a share gets to another pool: To is added and follows like any standby, becomes active if From is active, and then
// From is removed. A share has at most one row. Most other tasks may run meanwhile.
type Move struct {
	ID       TaskID
	Share    ShareID
	Project  ProjectID
	From, To ReplicaID
	// Source and Target are the pools of From and To, which tell more than identifiers when the replicas are gone.
	Source, Target PoolID
	State          TaskState
	// Held: To is kept in sync, and neither becomes active nor replaces From until an operator says so.
	Held bool
	// Lost: From was on a node that was down when To was made in the place of it.
	Lost  bool
	Fault Fault // why it failed
	// StartedAt and EndedAt are Unix nanoseconds; EndedAt is 0 while it runs.
	StartedAt int64
	EndedAt   int64
	// Type is the one that the share gets by the move; "": it keeps its own.
	Type string `since:"3"`
	// Why the share could not be made in Source, if that is what it was moved for.
	Why string `since:"3"`
}

// Running reports whether the move goes on. A nil move does not.
func (m *Move) Running() bool { return m != nil && m.State == TaskRunning }

// Task is the move as users see it among the other operations on shares; nil if there is none.
func (m *Move) Task() *Task {
	if m == nil {
		return nil
	}
	return &Task{
		ID: m.ID, Share: m.Share, Project: m.Project, Kind: TaskMove, State: m.State, Replica: m.To, Fault: m.Fault, StartedAt: m.StartedAt, EndedAt: m.EndedAt,
	}
}
