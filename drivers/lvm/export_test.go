package lvm

// SetSysfsRoot makes the pool read sysfs at dir.
func (s *store) SetSysfsRoot(dir string) { s.disks.sys = dir }

// MkfsCommand returns the command that creates a share's file system, without the device.
func MkfsCommand(fileSystem string) []string { return fsTypes()[fileSystem].mkfsArgs }
