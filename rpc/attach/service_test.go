package attach

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestBootUsesOnlyItsOwnAttachment(t *testing.T) {
	type list = []*pb.Attachment
	served := attachmentOver("nbd")
	fenced := func(id, at string) *pb.Attachment { return &pb.Attachment{Id: id, State: "fenced", CreatedAt: at} }
	denying := &pb.Attachment{Id: "a1", State: string(cairn.RuleDenying), Connection: served.GetConnection()}
	for _, test := range []struct {
		name             string
		attached, fenced list
		wantFenced       bool
		wantErr          error
	}{
		{name: "served", attached: list{served}},
		{name: "not served yet", attached: list{{Id: "a1"}}, wantErr: errNotServed},
		{name: "removed", wantErr: cairn.ErrNotFound},
		{name: "being removed", attached: list{denying}, wantErr: cairn.ErrNotFound},
		{name: "replaced", attached: list{{Id: "a2", Connection: served.GetConnection()}}, wantErr: cairn.ErrNotFound},
		{name: "being fenced", attached: list{denying}, fenced: list{fenced("a1", "1")}, wantFenced: true},
		{name: "fenced with another host", fenced: list{fenced("a1", "1"), fenced("a2", "1")}, wantFenced: true},
		{name: "fenced before its successor", fenced: list{fenced("a1", "1"), fenced("a2", "2")}, wantErr: cairn.ErrNotFound},
		{name: "only its successor is fenced", fenced: list{fenced("a2", "1")}, wantErr: cairn.ErrNotFound},
	} {
		t.Run(test.name, func(t *testing.T) {
			own, isFenced, err := selectUsable(&pb.ListAttachmentsResponse{Attachments: test.attached, Fenced: test.fenced}, "a1")
			if isFenced != test.wantFenced || !errors.Is(err, test.wantErr) || err == nil && own.GetId() != "a1" {
				t.Errorf("got %v, %t, %v; want %t, %v", own, isFenced, err, test.wantFenced, test.wantErr)
			}
		})
	}
}

func TestStallNeedsWaitingRequestsWithoutProgress(t *testing.T) {
	for _, test := range []struct {
		name        string
		first, then activity
		after       time.Duration
		want        bool
	}{
		{"idle", activity{false, "1"}, activity{false, "1"}, time.Hour, false},
		{"busy", activity{true, "1"}, activity{true, "2"}, time.Hour, false},
		{"first request", activity{false, "1"}, activity{true, "1"}, time.Hour, false},
		{"failover", activity{true, "1"}, activity{true, "1"}, stallTimeout - 1, false},
		{"outage", activity{true, "1"}, activity{true, "1"}, stallTimeout, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			detector, start := stallDetector{}, time.Now()
			if detector.observe(test.first, start) || detector.observe(test.then, start.Add(test.after)) != test.want {
				t.Errorf("want %t at the second observation only", test.want)
			}
		})
	}
}

func TestUnitQuotesItsCommand(t *testing.T) {
	u := unit{id: "v1", program: "/opt/my tools/cairn", command: Command{Args: []string{"/a \"b\"\n%h $HOME {id}"}, Env: []string{"A=[fe80::1%eth0]:1"}}}
	const want = `Environment="A=[fe80::1%%eth0]:1"
ExecStart="/opt/my tools/cairn" "/a \"b\"\n%%h $$HOME {id}" --service
`
	if text := u.text(); !strings.Contains(text, want) {
		t.Errorf("the unit lacks\n%s\nin\n%s", want, text)
	}
}
