package fsm

import "github.com/cairn-storage/cairn"

// smbOptionsVersion is the first version whose nodes all apply cairn.SMBOptions.
const smbOptionsVersion = 11

// CheckSMBOptions validates the SMB options among the metadata that a request sets.
func (v *View) CheckSMBOptions(protocol cairn.Protocol, metadata map[string]string) error {
	options, err := cairn.ParseSMBOptions(protocol, metadata)
	if options != (cairn.SMBOptions{}) && err == nil && v.CommandVersion() < smbOptionsVersion {
		return wrapf(cairn.ErrNotSupported, "metadata: %s, %s and %s can be set when every node is upgraded", cairn.KeyTimeMachine, cairn.KeyLargeForks, cairn.KeyRecycleDays)
	}
	return err
}

// InheritSMBOptions returns the metadata of a clone or restored share, with the options of its origin.
func (v *View) InheritSMBOptions(protocol cairn.Protocol, metadata, origin map[string]string) map[string]string {
	if protocol != cairn.ProtocolSMB || v.CommandVersion() < smbOptionsVersion {
		return metadata
	}
	return cairn.WithSMBOptions(metadata, origin)
}
