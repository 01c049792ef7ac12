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
	for name, test := range map[string]struct {
		key          string
		isOffered    bool
		followsFault bool // A faulty Ganesha does not offer it.
	}{
		"default":  {isOffered: true, followsFault: true},
		"chosen":   {key: `max_version = "4.2"`, isOffered: true},
		"withheld": {key: `max_version = "4.1"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startNFSCluster(t, test.key)
			for minor, want := range []bool{true, true, test.isOffered && (!test.followsFault || !s.hasFaultyGanesha())} {
				if got := s.offersVersion(uint32(minor)); got != want {
					t.Errorf("NFS 4.%d is offered: %t, want %t", minor, got, want)
				}
			}
		})
	}
}

func (c *cluster) hasFaultyGanesha() bool {
	found, err := version.Ganesha("ganesha.nfsd").Read(c.t.Context(), tool.NewMachine())
	c.mustSucceed(err)
	return !version.AtLeast(found, "6.2")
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
