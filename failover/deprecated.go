package failover

// Deprecated: Use [SyncStateClient].
type Asker = SyncStateClient
