package samba_test

import (
	"net/netip"
	"net/url"
	"testing"

	"github.com/cloudsoda/go-smb2"
)

// Windows sends the same GUID to all servers, unlike smbclient and Linux.
func TestClientWithOneGUIDUsesSeveralAddresses(t *testing.T) {
	s := newTestShare(t)
	dialer := smb2.Dialer{Negotiator: smb2.Negotiator{ClientGuid: [16]byte{1}}}
	for _, id := range []string{"2", "3"} {
		spec := newNamedSpec(t, id, "docs"+id, s.spec.Rules[0])
		spec.Address = netip.MustParsePrefix("127.0.0." + id + "/8")
		at, err := url.Parse(s.mustExport(spec)[0].URL)
		must(t, err)
		dialer.Initiator = &smb2.NTLMInitiator{User: "alice", Password: s.password}
		session, err := dialer.Dial(t.Context(), at.Host)
		must(t, err)
		file := editor{t, session, "alice"}.edit(spec.Name)
		defer expectWritable(t, spec.Name, file, true)
	}
}
