apiVersion: v2
name: holdfast
description: A holdfast cluster with TLS, ACLs and scheduled backups. holdfast-kubernetes(7) is the guide.
version: 0.1.5
appVersion: 0.1.5
kubeVersion: ">=1.30.0-0"
