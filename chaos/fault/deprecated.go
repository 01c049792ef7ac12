package fault

import "github.com/cairn-storage/cairn/chaos/local"

// Deprecated: Use [InstallToolWrappers].
func LayTools(servers []*local.Server) ([]string, error) { return InstallToolWrappers(servers) }
