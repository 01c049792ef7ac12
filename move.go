package cairn

// Move tracks the migration of one replica to another pool. The replica To is added and syncs like
// any standby. If From is active, To is then promoted. Finally From is removed. A share has at most
// one Move row, and most other tasks may run during the move.
type Move struct {
	ID       TaskID
	Share    ShareID
	Project  ProjectID
	From, To ReplicaID
	// Source and Target are the pools of From and To. Unlike the replica IDs, they stay meaningful
	// after the replicas are deleted.
	Source, Target PoolID
	State          TaskState
	// Held pauses the move before the cutover: To stays in sync, but is not promoted and does not
	// replace From until an operator requests the cutover.
	Held bool
	// Lost is true if the move replaces a replica (From) whose node was down when the move started.
	Lost  bool
	Fault Fault // Reason why the move failed.
	// StartedAt and EndedAt are Unix nanoseconds. EndedAt is 0 while the move is running.
	StartedAt int64
	EndedAt   int64
	// Type is the share type that the share has after the move. Empty means that the type is
	// unchanged.
	Type string `since:"3"`
	// Why is set if the move retries a failed share creation in another pool. It holds the error
	// from the Source pool.
	Why string `since:"3"`
	// Cutovers counts the promotions that the move has started since it was last held.
	Cutovers int64 `json:",omitempty" since:"9"`
	// DesiredReplicas is the minimum number of replicas that the share gets with Type, or 0.
	DesiredReplicas int64 `json:",omitempty" since:"9"`
}

// Running reports whether the move is in progress. It returns false for a nil move.
func (m *Move) Running() bool { return m != nil && m.State == TaskRunning }

// Task converts the move to a Task, so that it can be listed with the share's other operations. It
// returns nil for a nil move.
func (m *Move) Task() *Task {
	if m == nil {
		return nil
	}
	return &Task{
		ID: m.ID, Share: m.Share, Project: m.Project, Kind: TaskMove, State: m.State, Replica: m.To, Fault: m.Fault, StartedAt: m.StartedAt, EndedAt: m.EndedAt,
	}
}
