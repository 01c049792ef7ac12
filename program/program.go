// Package program reports the version of the running Cairn binary.
package program

import "runtime/debug"

// Version returns the module version, such as v1.2.0, and the commit of the build. Either is empty
// if the Go tool did not record it.
func Version() (version, commit string) {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "", ""
	}
	for _, setting := range info.Settings {
		if setting.Key == "vcs.revision" {
			commit = setting.Value
		}
	}
	return info.Main.Version, commit
}
