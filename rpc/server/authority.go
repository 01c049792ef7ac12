package server

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// authorityPEM returns the CA certificates that clients should trust, PEM-encoded.
func (s *Server) authorityPEM() string {
	var text strings.Builder
	for _, certificate := range s.cfg.Authority.Authorities() {
		text.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw}))
	}
	return text.String()
}

// GetAuthority returns the cluster's CA certificates.
func (s *clusterService) GetAuthority(ctx context.Context, req *pb.GetAuthorityRequest) (*pb.GetAuthorityResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.GetAuthorityResponse{}
	for _, certificate := range s.cfg.Authority.Authorities() {
		sum := sha256.Sum256(certificate.Raw)
		createdAt := certificate.NotAfter.Add(-cairn.AuthorityLifetime).UnixNano() // NotBefore is backdated.
		response.Authorities = append(response.Authorities, &pb.Authority{
			Certificate: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})), Fingerprint: hex.EncodeToString(sum[:]),
			CreatedAt: formatTimestamp(createdAt), ExpiresAt: formatTimestamp(certificate.NotAfter.UnixNano()),
		})
	}
	if callerOf(ctx).user.Role == cairn.UserAdmin {
		response.UsersBehind = v.UsersWithOldCA(s.nowNanos())
	}
	return response, nil
}

// ReplaceAuthority starts a CA rotation.
func (s *clusterService) ReplaceAuthority(ctx context.Context, req *pb.ReplaceAuthorityRequest) (*pb.ReplaceAuthorityResponse, error) {
	if req.GetMutation().GetDryRun() {
		_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.ReplaceAuthority{Next: "new", Nodes: s.memberIDs()}))
		return &pb.ReplaceAuthorityResponse{}, err
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err == nil {
		err = wrapDeadlineAsTimeout(s.cfg.Authority.ReplaceAuthority(ctx, meta))
	}
	return &pb.ReplaceAuthorityResponse{}, err
}

// FinishAuthority finishes a CA rotation and stops trusting the old CA.
func (s *clusterService) FinishAuthority(ctx context.Context, req *pb.FinishAuthorityRequest) (*pb.FinishAuthorityResponse, error) {
	if req.GetMutation().GetDryRun() {
		_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.FinishAuthority{Nodes: s.memberIDs(), Force: req.GetForce()}))
		return &pb.FinishAuthorityResponse{}, err
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err == nil {
		err = wrapDeadlineAsTimeout(s.cfg.Authority.FinishAuthority(ctx, meta, req.GetForce()))
	}
	return &pb.FinishAuthorityResponse{}, err
}

func (s *Server) memberIDs() (ids []cairn.NodeID) {
	for node := range s.cfg.State.View().Nodes() {
		ids = append(ids, node.ID)
	}
	return ids
}

// RefreshUser re-signs the caller's certificate with the newest CA.
func (s *userService) RefreshUser(ctx context.Context, req *pb.RefreshUserRequest) (*pb.RefreshUserResponse, error) {
	block, _ := pem.Decode([]byte(req.GetCertificate()))
	if block == nil {
		return nil, fmt.Errorf("certificate: is missing, or is not PEM: %w", cairn.ErrInvalid)
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("certificate: %v: %w", err, cairn.ErrInvalid)
	}
	if req.GetMutation().GetDryRun() {
		return &pb.RefreshUserResponse{Certificate: req.GetCertificate(), Ca: s.authorityPEM()}, nil
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	signed, err := s.cfg.Authority.SignAgain(ctx, meta, callerOf(ctx).user.Name, certificate)
	if err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	return &pb.RefreshUserResponse{Certificate: string(signed), Ca: s.authorityPEM()}, nil
}
