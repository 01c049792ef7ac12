package node

// Deprecated: Use [SupervisorFromEnv].
func SupervisorOf(getenv func(string) string) Supervisor { return SupervisorFromEnv(getenv) }

// Deprecated: Use [Config.RedactedString].
func (c Config) Disclose() string { return c.RedactedString() }
