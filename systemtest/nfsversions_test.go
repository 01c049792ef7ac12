package systemtest

import (
	"bytes"
	"io"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// TestNFS42NeedsFixedGanesha checks the versions from which a mount chooses the highest.
func TestNFS42NeedsFixedGanesha(t *testing.T) {
	t.Parallel()
	s := startNFSCluster(t)
	found, err := version.Ganesha("ganesha.nfsd").Read(t.Context(), tool.NewMachine())
	s.mustSucceed(err)
	for minor, want := range []bool{true, true, version.AtLeast(found, "6.2")} {
		if got := s.offersVersion(uint32(minor)); got != want {
			t.Errorf("Ganesha %s offers NFS 4.%d: %t, want %t", found, minor, got, want)
		}
	}
}

// offersVersion sends a COMPOUND without operations.
func (s *nfsShare) offersVersion(minor uint32) bool {
	const lastFragment, programNFS, minorVersionMismatch = 1 << 31, 100003, 10021
	location, err := url.Parse(s.GetLocations()[0].GetUrl())
	s.mustSucceed(err)
	conn, err := new(net.Dialer).DialContext(s.t.Context(), "tcp", location.Host)
	s.mustSucceed(err)
	defer conn.Close()
	s.mustSucceed(conn.SetDeadline(time.Now().Add(time.Minute)))
	header := new(compound.Args).U32(1).U32(0).U32(2).U32(programNFS).U32(4).U32(1).U64(0).U64(0) // without credentials
	call := header.Opaque("").U32(minor).U32(0).Bytes()
	_, err = conn.Write(new(compound.Args).U32(lastFragment | uint32(len(call))).Raw(call).Bytes())
	s.mustSucceed(err)
	var reply [32]byte // It ends with the status.
	_, err = io.ReadFull(conn, reply[:])
	s.mustSucceed(err)
	return !bytes.HasSuffix(reply[:], new(compound.Args).U32(minorVersionMismatch).Bytes())
}
