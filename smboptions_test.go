package cairn_test

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestParseSMBOptions(t *testing.T) {
	type pairs = map[string]string
	for name, test := range map[string]struct {
		protocol cairn.Protocol
		metadata pairs
		want     cairn.SMBOptions
		err      error
	}{
		"other keys": {protocol: cairn.ProtocolNFS, metadata: pairs{"owner": "ann", "smb:owner": "ann"}},
		"all": {
			protocol: cairn.ProtocolSMB, metadata: pairs{"smb:time_machine": "true", "smb:large_forks": "true", "smb:recycle_days": "30"},
			want: cairn.SMBOptions{HasTimeMachine: true, HasLargeForks: true, RecycleDays: 30},
		},
		"off":              {protocol: cairn.ProtocolSMB, metadata: pairs{"smb:time_machine": "false", "smb:recycle_days": "0"}},
		"another protocol": {protocol: cairn.ProtocolNFS, metadata: pairs{"smb:time_machine": "true"}, err: cairn.ErrNotSupported},
		"not a boolean":    {protocol: cairn.ProtocolSMB, metadata: pairs{"smb:large_forks": "yes"}, err: cairn.ErrInvalid},
		"negative days":    {protocol: cairn.ProtocolSMB, metadata: pairs{"smb:recycle_days": "-1"}, err: cairn.ErrInvalid},
		"too many days":    {protocol: cairn.ProtocolSMB, metadata: pairs{"smb:recycle_days": "3651"}, err: cairn.ErrInvalid},
		"an invalid value hides no option": {
			protocol: cairn.ProtocolSMB, metadata: pairs{"smb:large_forks": "b", "smb:recycle_days": "7"}, want: cairn.SMBOptions{RecycleDays: 7}, err: cairn.ErrInvalid,
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got, err := cairn.ParseSMBOptions(test.protocol, test.metadata); got != test.want || !errors.Is(err, test.err) {
				t.Errorf("got %+v, %v; want %+v, %v", got, err, test.want, test.err)
			}
		})
	}
}
