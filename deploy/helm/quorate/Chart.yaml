apiVersion: v2
name: quorate
description: A store for small, important, shared state that looks after itself
type: application
version: 0.8.0-dev
appVersion: "0.8.0-dev"
kubeVersion: ">=1.27.0-0"
