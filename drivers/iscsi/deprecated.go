package iscsi

// Deprecated: Use [TargetConfig].
type Door = TargetConfig
