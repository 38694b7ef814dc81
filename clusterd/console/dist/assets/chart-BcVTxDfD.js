const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-A_gxwvb5.js","assets/index-CULP92C7.js","assets/index-CL6s3OXZ.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-CULP92C7.js";const t=_(()=>o(()=>import("./plot-A_gxwvb5.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
