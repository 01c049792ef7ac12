package lvm

// SetSys makes the pool read sysfs at dir.
func (s *store) SetSys(dir string) { s.disks.sys = dir }

// Mkfs returns the command that creates a share's file system, without the device.
func Mkfs(fileSystem string) []string { return kinds()[fileSystem].make }
