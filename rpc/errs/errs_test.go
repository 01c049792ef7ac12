package errs_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
)

// sendOverWire simulates sending err over gRPC: only the code, message and details survive.
func sendOverWire(t *testing.T, err error) error {
	t.Helper()
	st, ok := status.FromError(errs.ToStatus(err))
	if !ok {
		t.Fatalf("ToStatus(%v) is not a gRPC status", err)
	}
	return status.FromProto(st.Proto()).Err()
}

func TestEverySentinelRoundTrips(t *testing.T) {
	codesSeen := map[error]codes.Code{}
	for _, sentinel := range cairn.Sentinels() {
		sent := fmt.Errorf("share %q: a reason: %w", "backups", sentinel)
		received := sendOverWire(t, sent)
		got := errs.FromStatus(received)
		if got.Error() != sent.Error() {
			t.Errorf("%v: text is %q, want %q", sentinel, got, sent)
		}
		for _, other := range cairn.Sentinels() {
			if is := errors.Is(got, other); is != (other == sentinel) { //nolint:errorlint // compares two sentinels
				t.Errorf("after a round trip of %v, errors.Is(%v) = %v", sentinel, other, is)
			}
		}
		codesSeen[sentinel] = status.Code(received)
		if c := codesSeen[sentinel]; c == codes.OK || c == codes.Internal {
			t.Errorf("%v has code %v: statusTable has no entry for it", sentinel, c)
		}
		if again := sendOverWire(t, got); status.Code(again) != status.Code(received) || !errors.Is(errs.FromStatus(again), sentinel) {
			t.Errorf("%v was relayed as %v", sentinel, again)
		}
	}
}

// TestErrorInfoFieldsAreStable pins the ErrorInfo fields that released clients and clients in other
// languages read.
func TestErrorInfoFieldsAreStable(t *testing.T) {
	inGroup := fmt.Errorf("delete: %w", cairn.CauseInGroup.Wrap(cairn.ErrInUse, "share/docs", "shop", "w\xffb"))
	args := map[string]string{"cause": "IN_GROUP", "resource": "share/docs", "group": "shop", "project": "w?b"}
	for name, test := range map[string]struct {
		err      error
		reason   string
		metadata map[string]string
	}{
		"cause":          {inGroup, "IN_USE", args},
		"forwarded":      {fmt.Errorf("leader: %w", errs.FromStatus(sendOverWire(t, inGroup))), "IN_USE", args},
		"no cause":       {cairn.ErrBusy, "BUSY", nil},
		"no sentinel":    {errors.New("a surprise"), "INTERNAL", nil},
		"canceled":       {context.Canceled, "CANCELED", nil},
		"status of gRPC": {status.Error(codes.ResourceExhausted, "too large"), "INVALID", nil},
	} {
		t.Run(name, func(t *testing.T) {
			received := sendOverWire(t, test.err)
			details := status.Convert(received).Details()
			if len(details) != 1 {
				t.Fatalf("details: %v", details)
			}
			info, _ := details[0].(*errdetails.ErrorInfo)
			if info.GetDomain() != "cairn" || info.GetReason() != test.reason || !maps.Equal(info.GetMetadata(), test.metadata) {
				t.Errorf("got %v", info)
			}
			cause, got := cairn.CauseOf(errs.FromStatus(received))
			if wantCause, want := cairn.CauseOf(test.err); cause != wantCause || !maps.Equal(got, want) {
				t.Errorf("the client sees %q with %v", cause, got)
			}
		})
	}
}

func TestReasonsAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../docs/errors.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range append(cairn.Sentinels(), context.Canceled, errors.New("other")) {
		st := status.Convert(errs.ToStatus(err))
		row := fmt.Sprintf("| `%s` | %s |", st.Details()[0].(*errdetails.ErrorInfo).GetReason(), st.Code())
		if !strings.Contains(string(page), row) {
			t.Errorf("docs/errors.md lacks %s", row)
		}
	}
}

func TestErrorTextIsOneLine(t *testing.T) {
	got := errs.FromStatus(sendOverWire(t, fmt.Errorf("tool said:\n\tno\n: %w", cairn.ErrNoSpace))).Error()
	if strings.ContainsAny(got, "\n\t") {
		t.Errorf("text is %q", got)
	}
}

func TestUnknownErrorsWrapNoSentinel(t *testing.T) {
	for _, err := range []error{errors.New("a surprise"), status.Error(codes.Internal, "x"), status.Error(codes.DataLoss, "x"),
		status.Error(codes.NotFound, "not ours"), status.Error(codes.Unknown, "x")} {
		got := errs.FromStatus(sendOverWire(t, err))
		for _, sentinel := range cairn.Sentinels() {
			if errors.Is(got, sentinel) {
				t.Errorf("%v came back as %v", err, sentinel)
			}
		}
	}
}

func TestTransportErrorsMapToSentinels(t *testing.T) {
	for name, test := range map[string]struct {
		err  error
		want error
	}{
		"no connection":    {status.Error(codes.Unavailable, "connection refused"), cairn.ErrUnavailable},
		"deadline":         {status.Error(codes.DeadlineExceeded, "x"), cairn.ErrTimeout},
		"local deadline":   {context.DeadlineExceeded, cairn.ErrTimeout},
		"cancelled":        {status.Error(codes.Canceled, "x"), context.Canceled},
		"locally":          {context.Canceled, context.Canceled},
		"older server":     {status.Error(codes.Unimplemented, "x"), cairn.ErrNotSupported},
		"message too long": {status.Error(codes.ResourceExhausted, "x"), cairn.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			if got := errs.FromStatus(sendOverWire(t, test.err)); !errors.Is(got, test.want) {
				t.Errorf("got %v, want it to wrap %v", got, test.want)
			}
		})
	}
}

func TestStreamResetIsExplained(t *testing.T) {
	const reset = "stream terminated by RST_STREAM with error code: "
	late := status.Error(codes.DeadlineExceeded, reset+"CANCEL")
	for name, test := range map[string]struct {
		err  error
		want string
	}{
		"timeout":   {errs.FromCall(late, true, true), "the node did not respond in time: timed out"},
		"forwarded": {errs.FromStatus(sendOverWire(t, errs.FromStatus(late))), "the node did not respond in time: timed out"},
		"other":     {errs.FromCall(status.Error(codes.Internal, reset+"INTERNAL_ERROR"), true, false), "the node ended the call with HTTP/2 error INTERNAL_ERROR"},
	} {
		if got := test.err.Error(); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestBrokenConnectionMeansUnknownOutcome(t *testing.T) {
	broken := status.Error(codes.Unavailable, "error reading from server: EOF")
	if got := errs.FromCall(broken, true, true); !errors.Is(got, cairn.ErrUnknownOutcome) || errors.Is(got, cairn.ErrUnavailable) {
		t.Errorf("sent: %v", got)
	}
	if got := errs.FromCall(broken, false, true); !errors.Is(got, cairn.ErrUnavailable) {
		t.Errorf("mutation that reached no server: %v", got)
	}
	if got := errs.FromCall(broken, true, false); !errors.Is(got, cairn.ErrUnavailable) {
		t.Errorf("read on a broken connection: %v", got)
	}
	late := status.Error(codes.DeadlineExceeded, "context deadline exceeded")
	if got := errs.FromCall(late, false, true); !errors.Is(got, cairn.ErrUnavailable) || errors.Is(got, cairn.ErrTimeout) {
		t.Errorf("no server reached: %v", got)
	}
	if got := errs.FromCall(late, true, true); !errors.Is(got, cairn.ErrTimeout) {
		t.Errorf("server reached, but no response: %v", got)
	}
	dial := status.Error(codes.Unavailable, `connection error: desc = "transport: Error while dialing: dial tcp 127.0.0.1:1: connect: connection refused"`)
	if got := errs.FromCall(dial, false, true).Error(); got != "no server answers: dial tcp 127.0.0.1:1: connect: connection refused: unavailable" {
		t.Errorf("text: %q", got)
	}
	refused := sendOverWire(t, fmt.Errorf("no leader: %w", cairn.ErrUnavailable))
	if got := errs.FromCall(refused, true, true); !errors.Is(got, cairn.ErrUnavailable) || errors.Is(got, cairn.ErrUnknownOutcome) {
		t.Errorf("server reported ErrUnavailable, but FromCall() = %v", got)
	}
	if errs.FromCall(nil, true, true) != nil || errs.FromStatus(nil) != nil || errs.ToStatus(nil) != nil {
		t.Error("FromCall(nil) returned an error")
	}
}
