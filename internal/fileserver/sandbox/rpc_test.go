package sandbox

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestMessagesSurviveEncoding(t *testing.T) {
	for name, want := range map[string]any{
		"export":     exportRequest{Spec: drivers.ExportSpec{Epoch: 1 << 63, Fenced: true, Rules: []cairn.AccessRule{{ID: "r"}}}, Logins: []login{{}}},
		"settings":   settings{Addresses: []netip.Prefix{netip.MustParsePrefix("10.0.0.9/24"), netip.MustParsePrefix("fd00::9/64")}, SMB: &SMB{}},
		"member":     memberSettings{Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.9")}},
		"error":      configureResult{Identity: []byte{0xff}, Error: newRemoteError(cairn.ErrDenied)},
		"no exports": []drivers.ExportSpec(nil),
	} {
		got := reflect.New(reflect.TypeOf(want))
		data, err := marshal(want)
		if err == nil {
			err = unmarshal(data, got.Interface())
		}
		if err != nil || !reflect.DeepEqual(got.Elem().Interface(), want) {
			t.Errorf("%s: %+v, %v, want %+v", name, got, err, want)
		}
	}
}
