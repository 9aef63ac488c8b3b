# Holdfast with an S3 server of its own, for trials: one MinIO pod on one volume, in plain HTTP, with the keys below.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: holdfast
resources: [../kubernetes, s3.yaml]

images:
  - {name: minio, newName: quay.io/minio/minio, newTag: RELEASE.2025-01-20T14-49-07Z}

secretGenerator:
  - name: holdfast-environment
    options: {disableNameSuffixHash: true}
    literals:
      - AWS_ACCESS_KEY_ID=holdfast
      - AWS_SECRET_ACCESS_KEY=only-for-trials
      - HOLDFAST_S3__ENDPOINT=http://holdfast-s3:9000
      - HOLDFAST_EXECUTION__CHECKPOINTING__DIR=s3://holdfast/checkpoints
