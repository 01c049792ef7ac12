package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// alertService implements pb.AlertServiceServer.
type alertService struct {
	pb.UnimplementedAlertServiceServer
	*Server
}

func alertPB(row *cairn.Alert) *pb.Alert {
	out := &pb.Alert{Name: row.Name, Kind: string(row.Kind), Host: row.Host, Format: string(row.Format), UpdatedAt: formatTimestamp(row.UpdatedAt)}
	if m := row.Mail; row.Kind == cairn.AlertMail {
		out.Mail = &pb.AlertMail{To: m.To, Server: m.Server, From: m.From, Tls: string(m.TLS), User: m.User, Ehlo: m.EHLO}
	}
	return out
}

// AddAlert adds or replaces a target.
func (s *alertService) AddAlert(ctx context.Context, req *pb.AddAlertRequest) (*pb.AddAlertResponse, error) {
	if err := cairn.CheckName("alert", req.GetName()); err != nil {
		return nil, err
	}
	row, secrets, err := parseAlert(req)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", row.Ref(), err, cairn.ErrInvalid)
	}
	key := seal.Key(s.cfg.AttachmentKey)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		replay:   func(string) fsm.Command { return &fsm.PutAlert{Alert: row} },
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			if hasSigningSecret(&row) {
				if secrets.SigningSecret, err = chooseSigningSecret(key, v.Alert(row.Name)); err != nil {
					return nil, fmt.Errorf("%s: %w", row.Ref(), err)
				}
			}
			row.SealedSecrets, err = key.SealAlert(row.Name, secrets)
			return &fsm.PutAlert{Alert: row}, err
		},
	})
	if err != nil || out.isDryRun {
		return &pb.AddAlertResponse{Alert: alertPB(&row)}, err
	}
	stored := cmp.Or(out.view.Alert(row.Name), &row)
	secrets, err = key.OpenAlert(stored)
	return &pb.AddAlertResponse{Alert: alertPB(stored), SigningSecret: secrets.SigningSecret}, err
}

func hasSigningSecret(row *cairn.Alert) bool {
	return row.Kind == cairn.AlertWebhook && row.Format == ""
}

// chooseSigningSecret returns the secret of the replaced webhook, or a new one. old may be nil.
func chooseSigningSecret(key seal.Key, old *cairn.Alert) (string, error) {
	if old == nil || !hasSigningSecret(old) {
		return "whsec_" + base64.StdEncoding.EncodeToString([]byte(rand.Text())), nil
	}
	secrets, err := key.OpenAlert(old)
	return secrets.SigningSecret, err
}

// ListAlerts returns all targets, with their failures.
func (s *alertService) ListAlerts(ctx context.Context, req *pb.ListAlertsRequest) (*pb.ListAlertsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListAlertsResponse{}
	for row := range v.Alerts() {
		alert := alertPB(row)
		for n := range v.NodesByName() {
			if f := v.LoopFailure(n.ID, cairn.LoopID{Loop: cairn.LoopAlert, Instance: row.Name}); f != nil && n.State != cairn.NodeDown {
				alert.Failures = append(alert.Failures, "node "+n.Name+": "+f.Message)
			}
		}
		response.Alerts = append(response.Alerts, alert)
	}
	return response, nil
}

// TestAlert sends a test message.
func (s *alertService) TestAlert(ctx context.Context, req *pb.TestAlertRequest) (*pb.TestAlertResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	switch row := v.Alert(req.GetName()); {
	case row == nil:
		return nil, fmt.Errorf("alert %s: %w", quoteTruncated(req.GetName()), cairn.ErrNotFound)
	case s.cfg.TestAlert == nil:
		return nil, fmt.Errorf("%s: this server cannot send alerts: %w", row.Ref(), cairn.ErrNotSupported)
	case !req.GetMutation().GetDryRun():
		// The cause is only quoted, because a client would retry some classes and send more messages.
		if err := s.cfg.TestAlert(ctx, row); err != nil {
			return nil, fmt.Errorf("%s: is stored, but its test from node %s failed: %v; repair the target, or add the alert again with other values: %w", row.Ref(), nodeName(v, s.cfg.Self), err, cairn.ErrPrecondition)
		}
	}
	return &pb.TestAlertResponse{}, nil
}

// RemoveAlert removes a target.
func (s *alertService) RemoveAlert(ctx context.Context, req *pb.RemoveAlertRequest) (*pb.RemoveAlertResponse, error) {
	if err := cairn.CheckName("alert", req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.DeleteAlert{Name: req.GetName()}))
	return &pb.RemoveAlertResponse{}, err
}
