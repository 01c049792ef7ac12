package kubeserver

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The CSI driver's user.
const (
	userName = "kubernetes"
	project  = "kubernetes"
	userDays = 3650
)

// KeepPublished calls Publish until ctx is done: often at first, while the other nodes join.
func (s *Server) KeepPublished(ctx context.Context, config node.Config, log *slog.Logger) {
	for start := time.Now(); ; {
		select {
		case <-time.After(min(time.Second+time.Since(start)/20, time.Minute)):
		case <-ctx.Done():
			return
		}
		attempt, cancel := context.WithTimeout(ctx, time.Minute)
		if err := s.Publish(attempt, config); err != nil && ctx.Err() == nil {
			log.Warn("cannot update the Secrets with the client configurations", "error", err)
		}
		cancel()
	}
}

// Publish creates the Secrets that are missing, and keeps their addresses current. The founder
// creates the administrator's Secret. Only the leader does the rest, because creating the user
// revokes its earlier certificate.
func (s *Server) Publish(ctx context.Context, config node.Config) error {
	admin, err := s.readConfig(ctx, s.AdminSecret)
	if errors.Is(err, cairn.ErrNotFound) {
		config, unlockErr := config.Unlock(ctx, nil)
		text, loadErr := node.AdminConfig(config)
		if loadErr != nil {
			return errors.Join(err, unlockErr, loadErr)
		}
		return s.Secrets.CreateSecret(ctx, s.AdminSecret, secretKey, text)
	}
	if err != nil {
		return err
	}
	local := admin
	local.Addresses = []string{config.Listen}
	api, err := client.Dial(local)
	if err != nil {
		return err
	}
	defer api.Close()
	nodes, err := api.Nodes().ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil || !slices.ContainsFunc(nodes.GetNodes(), func(n *pb.Node) bool { return n.GetName() == s.Name && n.GetRaftRole() == "leader" }) {
		return err
	}
	var addresses []string
	for _, n := range nodes.GetNodes() {
		if n.GetAddress() != "" && !n.GetWitness() { // A node has none until it has started.
			addresses = append(addresses, n.GetAddress())
		}
	}
	if err := s.updateAddresses(ctx, s.AdminSecret, admin, addresses); err != nil {
		return err
	}
	driver, err := s.readConfig(ctx, s.ClientSecret)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return s.createUser(ctx, api, addresses)
	case err != nil:
		return err
	}
	return s.updateAddresses(ctx, s.ClientSecret, driver, addresses)
}

func (s *Server) updateAddresses(ctx context.Context, secret string, config client.Config, addresses []string) error {
	if slices.Equal(config.Addresses, addresses) {
		return nil
	}
	config.Addresses = addresses
	return s.Secrets.UpdateSecret(ctx, secret, secretKey, config.TOML())
}

func (s *Server) createUser(ctx context.Context, api *client.Client, addresses []string) error {
	key, csr, err := client.NewKeyAndCSR(userName)
	if err != nil {
		return err
	}
	user, err := api.Users().CreateUser(ctx, &pb.CreateUserRequest{
		User: &pb.User{Name: userName, Role: string(cairn.UserMember), Project: project}, Csr: csr, TtlDays: userDays,
	})
	if err != nil {
		return err
	}
	config := client.Config{Addresses: addresses, Project: project, CA: []byte(user.GetCa()), Certificate: []byte(user.GetCertificate()), Key: key}
	return s.Secrets.CreateSecret(ctx, s.ClientSecret, secretKey, config.TOML())
}
