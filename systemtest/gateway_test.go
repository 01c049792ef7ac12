package systemtest

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
)

// TestGatewayURLSurvivesFailover writes through a node that has no replica of the share while the
// active replica's node is killed. The client sees one slow request, and at most one request with
// an unknown outcome.
func TestGatewayURLSurvivesFailover(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createReplicatedShare("docs", 2)
	share, err := s.getShare(t.Context())
	s.mustSucceed(err)
	if n := len(share.GetLocations()); n != 3 || !share.GetLocations()[0].GetPreferred() || share.GetLocations()[1].GetPreferred() {
		t.Fatalf("locations %v, want three with the active replica's node first", share.GetLocations())
	}
	old, gatewayHost := s.activeServer(), s.hostWithoutReplica()
	ca, err := s.CA()
	s.mustSucceed(err)
	files, err := dav.New(dav.Config{
		URL: strings.Replace(share.GetLocations()[0].GetUrl(), old.Host, gatewayHost, 1), CA: ca, User: "tester", Password: s.password, Timeout: time.Minute,
	})
	s.mustSucceed(err)
	defer files.Close()
	for n := range 20 {
		s.mustSucceed(putRecordFile(t.Context(), files, n))
	}
	s.awaitNoReplicationLag()
	s.mustSucceed(old.Kill())
	began, unknown := time.Now(), 0
	for n := 20; n < 40; n++ {
		for err = putRecordFile(t.Context(), files, n); dav.StatusOf(err) == http.StatusBadGateway; err = putRecordFile(t.Context(), files, n) {
			unknown++
		}
		if err != nil {
			t.Fatalf("record %d, %s after the kill: %v", n, time.Since(began), err)
		}
	}
	t.Logf("20 writes through %s since the kill took %s, %d had an unknown outcome", gatewayHost, time.Since(began).Round(time.Millisecond), unknown)
	if unknown > 1 {
		t.Errorf("%d requests had an unknown outcome, want at most 1", unknown)
	}
	if s.activeServer() == old {
		t.Error("the active replica is still on the killed node")
	}
	for n := range 40 {
		if got, err := readDAVFile(t.Context(), files, fmt.Sprint("record-", n)); err != nil || string(got) != fmt.Sprint(n) {
			t.Errorf("record %d reads %q (%v)", n, got, err)
		}
	}
	for range 100 {
		if list, err := files.List(t.Context()); err != nil || len(list.Files) != 40 {
			t.Fatalf("%d of 40 records are listed (%v)", len(list.Files), err)
		}
	}
}

func putRecordFile(ctx context.Context, files *dav.Client, n int) error {
	text := fmt.Sprint(n)
	return files.Put(ctx, fmt.Sprint("record-", n), strings.NewReader(text), int64(len(text)))
}

// hostWithoutReplica returns the host address of a node that has no replica of the share.
func (s *replicatedShare) hostWithoutReplica() string {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	for _, server := range s.Servers() {
		has := false
		for _, r := range share.GetReplicas() {
			has = has || r.GetNode() == server.Name
		}
		if !has {
			return server.Host
		}
	}
	s.t.Fatal("every node has a replica")
	return ""
}
