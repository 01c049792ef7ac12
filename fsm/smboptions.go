package fsm

import "github.com/cairn-storage/cairn"

// smbOptionsVersion is the first version whose nodes all apply cairn.SMBOptions.
const smbOptionsVersion = 11

// CheckSMBOptions validates the SMB options among the metadata that a request sets.
func (v *View) CheckSMBOptions(protocol cairn.Protocol, metadata map[string]string) error {
	options, err := cairn.ParseSMBOptions(protocol, metadata)
	if options != (cairn.SMBOptions{}) && err == nil && v.CommandVersion() < smbOptionsVersion {
		return wrapf(cairn.ErrNotSupported, "metadata: the keys that begin with %s can be set when every node is upgraded", cairn.SMBPrefix)
	}
	return err
}
